//! Connected nodes that share one mock journal.

use super::*;

/// Nodes whose leader the test chooses. They are indexed from 0, and numbered from 1.
pub struct MockCluster {
    pub group: Arc<Group>,
    pub wires: Arc<Wires>,
    pub views: Vec<Arc<View>>,
    pub nodes: Vec<Node>,
    /// How long to wait after an election.
    pause: Duration,
}

impl MockCluster {
    /// Starts `count` nodes without a leader. `app` gets each node's builder and number.
    pub async fn start(
        count: u32,
        pause: Duration,
        app: impl Fn(NodeBuilder, u32) -> NodeBuilder,
    ) -> Self {
        let group = Group::new();
        let wires = Wires::new();
        let views: Vec<_> = (1..=count).map(|n| View::new(&group, n)).collect();
        let mut nodes = Vec::new();
        for view in &views {
            let voters = move |_: ShardId| (1..=count).map(|n| Member::new(n, 1)).collect();
            let builder = view.builder().replicas(wires.end(view.me), voters);
            nodes.push(app(builder, view.me.node.0).start().await.unwrap());
        }
        Self { group, wires, views, nodes, pause }
    }

    /// Elects the first node.
    pub async fn led(self) -> Self {
        self.elect(0).await;
        self
    }

    pub async fn elect(&self, leader: usize) {
        self.elect_now(Some(leader));
        sleep(self.pause).await;
    }

    /// Elects a node, or none, without waiting for the nodes to react.
    pub fn elect_now(&self, leader: Option<usize>) {
        let views: Vec<_> = self.views.iter().collect();
        self.group.elect(leader.map(|leader| views[leader]), &views);
    }

    pub fn move_shard(&self, shard: ShardId, to: usize) {
        self.group.move_shard(shard, &self.views[to], &self.views.iter().collect::<Vec<_>>());
    }

    /// Cuts the link between two nodes.
    pub fn cut(&self, a: usize, b: usize) {
        self.wires.cut(self.views[a].me, self.views[b].me);
    }

    pub async fn shutdown(self) {
        for node in self.nodes {
            node.shutdown().await;
        }
    }

    /// Shuts the nodes down and checks that no command was lost.
    pub async fn finish(self) {
        finish_all(self.nodes).await;
    }
}
