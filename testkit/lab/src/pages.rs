//! The pages in `docs` as doc tests, so that their examples are compiled and run.

macro_rules! pages {
    ($($name:ident: $file:literal,)*) => {
        $(#[doc = include_str!(concat!("../../../docs/", $file))] struct $name;)*
    };
}

pages! {
    GettingStarted: "tutorial/getting-started.md",
    Concepts: "tutorial/concepts.md",
    ComingFrom: "tutorial/coming-from.md",
    Entities: "guides/entities.md",
    SendingCommands: "guides/sending-commands.md",
    Evolution: "guides/evolution.md",
    CheckingTypes: "guides/checking-types.md",
    DeployingChanges: "guides/deploying-changes.md",
    Messages: "guides/messages.md",
    Activities: "guides/activities.md",
    FlowControl: "guides/flow-control.md",
    LiveOutput: "guides/live-output.md",
    Waiting: "guides/waiting.md",
    Asks: "guides/asks.md",
    UnstoredState: "guides/unstored-state.md",
    Workflows: "guides/workflows.md",
    Transactions: "guides/transactions.md",
    Store: "guides/store.md",
    Coordination: "guides/coordination.md",
    EventQueries: "guides/event-queries.md",
    ReadModels: "guides/read-models.md",
    Projections: "guides/projections.md",
    Sinks: "guides/sinks.md",
    Brokers: "guides/brokers.md",
    Gateway: "guides/gateway.md",
    Tenants: "guides/tenants.md",
    Deleting: "guides/deleting.md",
    MultiSite: "guides/multi-site.md",
    Testing: "guides/testing.md",
    Clusters: "operating/clusters.md",
    Backup: "operating/backup.md",
    Postgres: "operating/postgres.md",
    Encryption: "operating/encryption.md",
    Export: "operating/export.md",
    Sql: "operating/sql.md",
    Operations: "operating/operations.md",
    Configuration: "reference/configuration.md",
    AdminApi: "reference/admin-api.md",
    Performance: "reference/performance.md",
}
