//! Standalone nodes and clusters that run in the benchmark's own process.

use std::collections::BTreeSet;

use crate::{entity::Notes, prelude::*};

const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the configurations of `count` nodes, which connect without TLS.
pub(crate) fn configs(dir: &Path, count: u32) -> Result<Vec<Config>> {
    let addresses = free_addresses(count as usize)?;
    let config = |(number, address): (u32, _)| {
        let data = dir.join(format!("node{number}")).display().to_string();
        let mut loader = Loader::new().set("node.data_dir", data);
        if count > 1 {
            loader = loader
                .set("node.number", number.to_string())
                .set("net.listen", format!("{address}"))
                .set("net.insecure", "true")
                .set("discovery.seeds", addresses[0].to_string())
                .set("timing.settle_ms", "200");
        }
        Ok(loader.load()?)
    };
    (1..).zip(&addresses).map(config).collect()
}

/// Starts nodes that host [`Notes`].
pub(crate) async fn start(configs: &[Config], callers: usize) -> Result<Vec<Node>> {
    start_with(configs, |node| node.register(Notes::for_callers(callers))).await
}

/// Starts the nodes, and waits until no shard is moving.
pub(crate) async fn start_with(
    configs: &[Config],
    register: impl Fn(NodeBuilder) -> NodeBuilder,
) -> Result<Vec<Node>> {
    let mut nodes = Vec::new();
    for config in configs {
        let builder = match configs.len() {
            1 if config.journal.url.is_empty() => {
                Node::builder(&config.node.data_dir).storage(config)
            }
            _ => Node::clustered(config.clone()).bootstrap(nodes.is_empty()),
        };

        nodes.push(register(builder).start().await?);
    }
    let is_settled = || {
        nodes[0].cluster().is_none_or(|cluster| {
            let status = cluster.status();
            // The balance status may be from before the last node could lead.
            let leaders: BTreeSet<_> = status.groups.iter().flat_map(|it| &it.leader).collect();
            let is_spread = configs[0].journal.url.is_empty()
                || leaders.len() >= configs.len().min(status.groups.len());
            is_spread
                && status.groups.iter().all(|group| group.voters.len() >= configs.len().min(3))
                && status.balance.is_some_and(|it| it.moves.is_empty() && it.waiting.is_empty())
        })
    };
    let end = Instant::now() + SETTLE_TIMEOUT;
    while !is_settled() {
        if Instant::now() > end {
            return Err("the cluster did not settle".into());
        }
        sleep(Duration::from_millis(50)).await;
    }
    Ok(nodes)
}
