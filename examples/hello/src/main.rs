//! The smallest durable entity: a counter that keeps its value across runs.
//!
//! Run it twice with `cargo run -p hello [DIRECTORY]`. The directory defaults to `hello-data`.

use duractor::prelude::*;

// The event that is stored in the journal.
#[derive(Event)]
struct Added(i64);

struct Counter;

#[entity(kind = "counter")]
impl Counter {
    // Updates the state from an event, also during recovery.
    fn apply(total: &mut i64, Added(by): &Added) {
        *total += by;
    }

    #[command]
    fn add(by: i64) -> Effect<Self, i64> {
        Self::persist(Added(by)).reply(|total| *total)
    }

    #[command]
    fn get(total: &i64) -> i64 {
        *total
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = std::env::args().nth(1).unwrap_or("hello-data".into());
    let node = Node::builder(directory).register(Counter).start().await?;
    let counter = node.entity::<Counter>("one")?;
    println!("it was {}, and now it is {}", counter.get().await?, counter.add(1).await?);
    node.shutdown().await;
    Ok(())
}
