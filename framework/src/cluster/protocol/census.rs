//! The census with which node 1 decides to form a cluster under `cluster.bootstrap_expect = N`.
//!
//! Nodes 1 to N are the *founders*. Only node 1 forms a cluster, and only after it has established
//! that all founders were empty at the same moment. A cluster serves nothing until every founder
//! has stored its id, so no second one can form while any founder keeps its data directory.

use std::{collections::BTreeMap, time::Duration};

use duractor_journal::{Member, NodeId, Transport};
use futures_util::future::join_all;

use super::{
    rpc::RpcClient,
    wire::{Intent, Reply, Request},
};
use crate::net::link::{JOINING_INCARNATION, is_client};

/// The only node that forms a cluster automatically.
pub(crate) const FIRST_FOUNDER: NodeId = NodeId(1);
/// How long a node has to state its intent.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Why a node does not form a cluster now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error(
        "there is no link to {}. A new cluster needs all of the nodes numbered 1 to {expect}; if \
         yours have other numbers, renumber them, or start one of them once with --bootstrap and \
         without cluster.bootstrap_expect", list(.nodes)
    )]
    Missing { nodes: Vec<NodeId>, expect: u32 },
    #[error("node 1 forms the cluster; its log says what it is waiting for")]
    NotFirst,
    #[error("node {0} has not confirmed that it is empty")]
    Unconfirmed(NodeId),
    #[error("cluster.bootstrap_expect is {theirs} on node {node}, but {ours} on this node")]
    Differs { node: NodeId, theirs: u32, ours: u32 },
    #[error("node {0} has seen an existing cluster")]
    ClusterExists(NodeId),
    #[error("node {0} is forming a cluster with --bootstrap")]
    Bootstrapping(NodeId),
}

/// Formats nodes as `node 2, node 3`.
pub(crate) fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| format!("node {node}")).collect::<Vec<_>>().join(", ")
}

/// Succeeds if this node may form a cluster of `expect` nodes.
pub(crate) async fn take(
    transport: &dyn Transport,
    calls: &RpcClient,
    expect: u32,
) -> Result<(), Obstacle> {
    // An answer can be outdated when the next one arrives. A process that gives the same token in
    // two rounds was empty in between, so all founders were empty when the first round ended.
    let first = round(transport, calls, expect).await?;
    let second = round(transport, calls, expect).await?;
    match first.into_iter().find(|(node, token)| second.get(node) != Some(token)) {
        Some((node, _)) => Err(Obstacle::Unconfirmed(node)),
        None => Ok(()),
    }
}

/// Asks every linked node for its intent, and returns the tokens of the other founders.
async fn round(
    transport: &dyn Transport,
    calls: &RpcClient,
    expect: u32,
) -> Result<BTreeMap<NodeId, u64>, Obstacle> {
    let mut peers = transport.peers();
    peers.retain(|peer| !is_client(*peer));
    if let Some(peer) = peers.iter().find(|peer| peer.incarnation != JOINING_INCARNATION) {
        return Err(Obstacle::ClusterExists(peer.node));
    }
    let founders = other_founders(transport.me().node, &peers, expect)?;
    let ask = |peer: Member| async move {
        match calls.ask(peer, Request::Intent, TIMEOUT).await {
            Ok(Reply::Intent { intent }) => Some((peer.node, intent)),
            _ => None,
        }
    };
    let intents = join_all(peers.into_iter().map(ask)).await;
    tokens(&founders, &intents.into_iter().flatten().collect(), expect)
}

/// Returns the founders whose answers are needed, if `me` is the first and is linked to them all.
fn other_founders(me: NodeId, peers: &[Member], expect: u32) -> Result<Vec<NodeId>, Obstacle> {
    let linked: Vec<NodeId> = peers.iter().map(|peer| peer.node).collect();
    let others = (1..=expect).map(NodeId).filter(|node| *node != me);
    let (present, missing): (Vec<_>, Vec<_>) = others.partition(|node| linked.contains(node));
    let is_lowest = linked.iter().all(|node| me < *node);
    if planted!(FormsWithAnyNodes) && is_lowest && linked.len() + 1 >= expect as usize {
        return Ok(linked);
    }
    if me != FIRST_FOUNDER && linked.contains(&FIRST_FOUNDER) {
        return Err(Obstacle::NotFirst);
    }
    if planted!(FormsWithMajority) && me == FIRST_FOUNDER && present.len() >= missing.len() {
        return Ok(present);
    }
    match missing.is_empty() {
        true => Ok(present),
        false => Err(Obstacle::Missing { nodes: missing, expect }),
    }
}

/// Returns the founders' tokens, unless one is missing or any node's intent rules out forming.
fn tokens(
    founders: &[NodeId],
    intents: &BTreeMap<NodeId, Intent>,
    ours: u32,
) -> Result<BTreeMap<NodeId, u64>, Obstacle> {
    let mut tokens = BTreeMap::new();
    for (&node, intent) in intents {
        match *intent {
            Intent::Join => return Err(Obstacle::ClusterExists(node)),
            Intent::Bootstrap => return Err(Obstacle::Bootstrapping(node)),
            // A node that only joins does not need the setting.
            Intent::Empty { expect: 0, .. } if !founders.contains(&node) => {}
            Intent::Empty { expect, .. } if expect != ours => {
                return Err(Obstacle::Differs { node, theirs: expect, ours });
            }
            Intent::Empty { token, .. } => {
                tokens.insert(node, token);
            }
        }
    }
    let token = |node: &NodeId| match tokens.get(node) {
        Some(token) => Ok((*node, *token)),
        None => Err(Obstacle::Unconfirmed(*node)),
    };
    founders.iter().map(token).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    };

    use duractor_journal::transport::{Channel, Event, Receiver, memory::MemoryNetwork};

    use super::{
        super::wire::{Message, decode},
        *,
    };

    /// A node whose process has a token that grows by `step` after each answer.
    struct Founder {
        calls: Weak<RpcClient>,
        token: AtomicU64,
        step: u64,
    }

    impl Receiver for Founder {
        fn event(&self, event: Event) {
            let Event::Frame { from, frame, .. } = event else { return };
            let Some(calls) = self.calls.upgrade() else { return };
            match decode(&frame) {
                Ok(Message::Response { id, reply }) => calls.on_response(from, id, reply),
                Ok(Message::Ask { id, .. }) => {
                    let token = self.token.fetch_add(self.step, Ordering::Relaxed);
                    let reply = Reply::Intent { intent: Intent::Empty { expect: 2, token } };
                    calls.tell(from, &Message::Response { id, reply });
                }
                other => panic!("unexpected {other:?}"),
            }
        }
    }

    /// Between two answers, a restarted founder may have been a member and lost its disk again.
    #[tokio::test(start_paused = true)]
    async fn founder_must_be_the_same_process_in_both_rounds() {
        for (step, expected) in [(0, Ok(())), (1, Err(Obstacle::Unconfirmed(NodeId(2))))] {
            let network = MemoryNetwork::new();
            let [(transport, calls), _second] = [1, 2].map(|node| {
                let me = Member::new(node, JOINING_INCARNATION);
                let transport = network.start(me, &format!("{node}:1"));
                let calls = Arc::new(RpcClient::new(transport.clone(), 0));
                let founder = Founder { calls: Arc::downgrade(&calls), token: 7.into(), step };
                transport.listen(Channel::Cluster, Arc::new(founder));
                (transport, calls)
            });
            transport.reach("2:1");
            tokio::time::sleep(TIMEOUT).await;
            assert_eq!(take(&*transport, &calls, 2).await, expected);
        }
    }

    #[test]
    fn any_linked_node_can_rule_out_forming() {
        let empty = |expect| Intent::Empty { expect, token: 7 };
        let check = |second, third| {
            let intents = BTreeMap::from([(NodeId(2), second), (NodeId(3), third)]);
            tokens(&[NodeId(2)], &intents, 2).map(drop)
        };
        let differs = |node, theirs| Err(Obstacle::Differs { node: NodeId(node), theirs, ours: 2 });
        assert_eq!(check(empty(2), empty(2)), Ok(()));
        assert_eq!(check(empty(2), empty(0)), Ok(()));
        assert_eq!(check(empty(0), empty(2)), differs(2, 0));
        assert_eq!(check(empty(2), empty(3)), differs(3, 3));
        assert_eq!(check(empty(2), Intent::Join), Err(Obstacle::ClusterExists(NodeId(3))));
        assert_eq!(check(empty(2), Intent::Bootstrap), Err(Obstacle::Bootstrapping(NodeId(3))));
    }

    #[test]
    fn nodes_with_other_numbers_are_told_the_remedy() {
        let peers = [11, 12].map(|node| Member::new(node, JOINING_INCARNATION));
        let text = other_founders(NodeId(10), &peers, 3).unwrap_err().to_string();
        assert!(text.contains("node 1, node 2, node 3") && text.contains("renumber"), "{text}");
    }
}
