//! The smallest cluster: one counter that is replicated on three nodes and incremented by each of
//! them. Run it in three terminals:
//!
//! ```sh
//! cargo run -p counter -- --config examples/counter/node1.toml --bootstrap
//! cargo run -p counter -- --config examples/counter/node2.toml
//! cargo run -p counter -- --config examples/counter/node3.toml
//! ```
//!
//! Every half second, each node adds one to the counter, wherever it runs, and prints the new
//! total. Each number is printed once in the whole cluster. Once the output shows that it is kept
//! on 3 nodes, kill the node that runs it: the others continue within a second. Restart that node
//! without `--bootstrap`, which is only for a cluster's first start.
//!
//! All data is stored in `counter-data`. Every key in the configuration files can also be set with
//! a flag or an environment variable; see `--help`.
#![cfg_attr(rustfmt, rustfmt_skip)] // Short functions stay on one line.
#![allow(clippy::unit_arg)]

use duractor::{cluster::Cluster, prelude::*};
use std::{error::Error, pin::pin, time::Duration};
use tokio::{signal::ctrl_c, time::timeout};

#[derive(Event)] struct Added(u64);

struct Counter;
#[entity(kind = "counter")]
impl Counter {
    fn apply(total: &mut u64, Added(by): &Added) { *total += by }
    #[command] fn add(by: u64) -> Effect<Self, u64> { Self::persist(Added(by)).reply(|total| *total) }
}

#[tokio::main] async fn main() -> Result<(), Box<dyn Error>> {
    let node = Node::from_args()?.register(Counter).start().await?;
    let (counter, mut stop) = (node.entity::<Counter>("one")?, pin!(ctrl_c()));
    while timeout(Duration::from_millis(500), &mut stop).await.is_err() {
        // With a request id, the command is retried for up to a minute and counts only once.
        let total = counter.add(1).with_generated_request_id().timeout(Duration::from_secs(60)).await?;
        println!("{total}: {}", node.cluster().map(|cluster| seen(&counter, cluster)).unwrap_or_default());
    }
    Ok(node.shutdown().await)
}

// Describes the counting node, the node that runs the counter, and the lowest replica count.
fn seen(counter: &EntityRef<Counter>, cluster: &Cluster) -> String {
    let (me, groups) = (cluster.me().node, cluster.status().groups);
    let (run_by, kept) = (counter.owner().unwrap_or(me), groups.iter().map(|group| group.voters.len()).min());
    format!("counted by node {me}, run by node {run_by}, kept on {} nodes", kept.unwrap_or(0))
}
