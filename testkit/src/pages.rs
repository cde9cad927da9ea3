//! The pages of `docs` as doc tests: their examples compile and run.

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

// The README's second example stands on the entity of its first one, and shows no lines that a reader need not
// see. It is compiled, and run by nobody.
#[doc = "```rust"]
#[doc = include_str!("../../docs/code/counter.rs")]
#[doc = include_str!("../../docs/code/simulated.rs")]
#[doc = "fn main() {}"]
#[doc = "```"]
struct Readme;
