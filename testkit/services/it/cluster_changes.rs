//! Changes to the cluster's state whose outcome is unknown.

use duractor::testing::replace_marks;
use tokio::time::timeout;

use crate::{
    common::*,
    growing::{TIMEOUT, sim},
};

/// The leader of shard 0 loses its quorum with an uncommitted drain in its log, and must decide
/// nothing until the drain's outcome is known.
#[test]
fn no_decision_follows_a_change_with_an_unknown_outcome() {
    passes(sim(2).shards(1), 1, async |world: World| {
        world.advance(secs(5)).await;
        let leader = (1..=2).find(|it| world.node(*it).unwrap().leader().is_leader()).unwrap();
        let cluster = world.cluster(leader).unwrap();
        replace_marks(Some(BTreeMap::new()));
        world.stall_disk(3 - leader, secs(7));
        assert!(timeout(secs(1), cluster.rebalance_pause("a test")).await.is_err());
        let is_resumed = async || cluster.rebalance_resume("a test").await.is_ok();
        world.until("rebalancing resumes", TIMEOUT, is_resumed).await;
        world.advance(secs(10)).await;
        assert_eq!(cluster.state().settings.paused, None);
        assert!(replace_marks(None).unwrap().get("doubtful_cluster_change_settled") > Some(&0));
    });
}
