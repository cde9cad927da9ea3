//! `replay --nodes 3`: read throughput on a follower.

use super::{
    node::Order,
    start::{LEADER, ask, start_gathered},
};
use crate::{
    prelude::*,
    replay::{Pass, Read, describe, kinds, shape},
};

/// The node whose log is read.
const FOLLOWER: u32 = 2;
/// Timeout for filling and replicating the log.
const FILL_TIMEOUT: Duration = Duration::from_secs(1800);

pub(crate) async fn run(run: &Run, args: &Replay) -> Result {
    for streams in kinds(args) {
        let (entities, each) = shape(args, streams);
        let (nodes, groups, dir) = (args.cluster.nodes, &args.cluster.groups, run.new_dir()?);
        let cluster = start_gathered(run, &dir, nodes, groups).await?;
        let bar = run.progress("filling the log", None);
        let fill = Order::Fill { entities, each, event_bytes: args.event_bytes };
        ask::<()>(&cluster, LEADER, &fill, FILL_TIMEOUT).await?;
        ask::<()>(&cluster, FOLLOWER, &Order::Barrier, FILL_TIMEOUT).await?;
        bar.finish_and_clear();
        for cold in [false, true] {
            let before = run.probe(args.event_bytes).await?;
            let pass = Pass::new(args, entities, cold);
            let order = Order::Read(pass.clone());
            let reading =
                ask::<Read>(&cluster, FOLLOWER, &order, 2 * pass.limit + Duration::from_secs(60));
            let read = run.timed(pass.name(), pass.limit, reading).await?;
            let probe = before.and(run.probe(args.event_bytes).await?);
            let row = Row::new("replay").with("nodes", nodes).with("shards", groups.shards);
            read.print(run, describe(row.with("replica", "follower"), args, streams), probe)?;
        }
        cluster.shutdown().await?;
        std::fs::remove_dir_all(&dir)?;
    }
    Ok(())
}
