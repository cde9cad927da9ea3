//! The smallest durable entity: a counter that keeps its value across runs.
//!
//! Run it twice with `cargo run -p hello [DIRECTORY]`. The directory defaults to `hello-data`.

use duractor::prelude::*;
use std::env::args;

// The event that is stored in the journal.
#[derive(Event)]
struct Added(i64);

// The commands, each with the type of its reply.
#[derive(Command)]
#[command(reply = i64)]
struct Add(i64);

#[derive(Command)]
#[command(reply = i64)]
struct Get;

struct Counter;

impl EventSourced for Counter {
    const KIND: &'static str = "counter";
    type State = i64;
    type Event = Added;
    type Commands = (Add, Get);

    fn apply(total: &mut i64, Added(by): &Added) {
        *total += by;
    }
}

impl Handle<Add> for Counter {
    fn handle(&self, _: &i64, Add(by): Add, _: &Context) -> Effect<Self, i64> {
        Self::persist(Added(by)).reply(|total| *total)
    }
}

impl Handle<Get> for Counter {
    fn handle(&self, total: &i64, _: Get, _: &Context) -> Effect<Self, i64> {
        Effect::reply(*total)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = args().nth(1).unwrap_or("hello-data".into());
    let node = Node::builder(directory).register(Counter).start().await?;
    let counter = node.entity::<Counter>("one")?;
    println!("it was {}, and now it is {}", counter.ask(Get).await?, counter.ask(Add(1)).await?);
    node.shutdown().await;
    Ok(())
}
