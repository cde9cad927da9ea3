//! Runs the transport contract suite against the in-memory transport.

use std::sync::Arc;

use duractor_journal::{
    Member, Transport,
    transport::{contract::Provider, memory::MemoryNetwork},
};

pub(crate) struct Memory(pub(crate) MemoryNetwork);

impl Provider for Memory {
    async fn start(&self, node: u32) -> Arc<dyn Transport> {
        self.0.start(Member::new(node, 1), &self.address(node))
    }

    async fn stop(&self, node: u32) {
        self.0.stop(&self.address(node));
    }

    fn address(&self, node: u32) -> String {
        format!("node-{node}:1")
    }

    fn hold(&self, node: u32, held: bool) {
        let address = self.address(node);
        if held { self.0.hold(&address) } else { self.0.release(&address) }
    }
}

duractor_journal::transport_contract!(Memory(MemoryNetwork::new()));

/// Yields until the nodes' tasks have announced any new links.
async fn turns() {
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn cut_link_can_be_restored() {
    let network = MemoryNetwork::new();
    let (one, two) = (Member::new(1, 1), Member::new(2, 1));
    let (first, second) = (network.start(one, "a:1"), network.start(two, "b:1"));
    first.reach("b:1");
    second.reach("a:1");
    turns().await;
    assert_eq!((first.peers(), second.peers()), (vec![two], vec![one]));
    network.cut(two, one);
    first.reach("b:1");
    turns().await;
    assert!(first.peers().is_empty() && second.peers().is_empty());
    network.restore_links();
    turns().await;
    first.forget("b:1");
    turns().await;
    assert_eq!(first.peers(), [two], "the other node still requests the link");
    network.stop("b:1");
    assert!(network.is_up(one) && !network.is_up(two));
}
