//! The pages in `docs` as doc tests, so that their examples are compiled and run.

macro_rules! pages {
    ($($name:ident: $file:literal,)*) => {
        $(#[doc = include_str!(concat!("../../docs/", $file))] struct $name;)*
    };
}

pages! {
    GettingStarted: "getting-started.md",
    Concepts: "concepts.md",
    Entities: "entities.md",
    Effects: "effects.md",
    SendingCommands: "sending-commands.md",
    EntitySettings: "entity-settings.md",
    Evolution: "evolution.md",
    StoredSchemas: "stored-schemas.md",
    Inspecting: "inspecting.md",
    Deleting: "deleting.md",
    Erasure: "erasure.md",
    Export: "export.md",
    Tenants: "tenants.md",
    Quarantine: "quarantine.md",
    Messages: "messages.md",
    Sagas: "sagas.md",
    Transactions: "transactions.md",
    Stores: "store.md",
    Coordination: "coordination.md",
    Schedules: "schedules.md",
    Leader: "leader.md",
    Locks: "locks.md",
    EventQueries: "event-queries.md",
    ReadModels: "read-models.md",
    Projections: "projections.md",
    Postgres: "postgres.md",
    MultiSite: "multi-site.md",
    Sinks: "sinks.md",
    Testing: "testing.md",
    ProcessTests: "process-tests.md",
    ContractSuites: "contract-suites.md",
    Clusters: "clusters.md",
    Clients: "clients.md",
    Operations: "operations.md",
    Encryption: "encryption.md",
    Backups: "backup.md",
    AdminApi: "admin-api.md",
    ClusterEvents: "cluster-events.md",
    Tracing: "tracing.md",
    Performance: "performance.md",
}

// The README's second example depends on the entity from its first, and omits boilerplate. It is
// compiled but not run.
#[doc = "```rust"]
#[doc = include_str!("../../docs/code/counter.rs")]
#[doc = include_str!("../../docs/code/simulated.rs")]
#[doc = "fn main() {}"]
#[doc = "```"]
struct Readme;
