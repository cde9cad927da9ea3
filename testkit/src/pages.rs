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
    Evolution: "evolution.md",
    Messages: "messages.md",
    Transactions: "transactions.md",
    Coordination: "coordination.md",
    Projections: "projections.md",
    Testing: "testing.md",
    Clusters: "clusters.md",
    Operations: "operations.md",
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
