//! The stream of cluster events.
//!
//! A node with a subscriber polls every member for a small report, and turns the differences
//! between rounds into events. Nothing is stored, and no quorum is needed.

mod doubts;
mod event;
mod feed;
mod observer;
mod report;
mod source;

pub use event::{ClusterHealth, InvalidNodeEventId, NodeEvent, NodeEventId, NodeEventKind};
pub use feed::NodeEvents;
pub(super) use source::EventSource;

use super::Node;

impl Node {
    /// Subscribes to the events of the whole cluster from now on: changes of leaders, reachability
    /// and health, quarantines, and full disks. This works without a quorum, and on a standalone
    /// node.
    ///
    /// The node keeps the last 1,024 events and 256 quarantines in memory, and never waits for a
    /// subscriber. One that falls further behind receives [`NodeEventKind::Missed`] and continues.
    ///
    /// From the first subscription until it shuts down, the node polls every member twice a second.
    /// A change that is undone between two polls causes no event, and a change of health must last
    /// for two polls.
    ///
    /// # Examples
    ///
    /// ```
    /// use duractor::{Node, NodeEventKind};
    ///
    /// # async fn example(node: &Node) {
    /// let mut events = node.events();
    /// while let Some(event) = events.recv().await {
    ///     if matches!(event.kind, NodeEventKind::NodeDown | NodeEventKind::DiskFull) {
    ///         eprintln!("{event}");
    ///     }
    /// }
    /// # }
    /// ```
    pub fn events(&self) -> NodeEvents {
        self.events.subscribe(None, None)
    }

    /// Subscribes like [`events`](Self::events), starting after an earlier event.
    ///
    /// If `id` comes from another node or from before a restart, the subscription begins with
    /// [`NodeEventKind::Missed`] and continues from now.
    pub fn events_after(&self, id: NodeEventId) -> NodeEvents {
        self.events.subscribe(Some(id), None)
    }

    /// Subscribes like [`events`](Self::events), but of the nodes that subscribe to the same
    /// `group`, normally only one receives each event. Use it to send notifications.
    ///
    /// The reachable node that has subscribed the longest receives the events, so each side of a
    /// partition has one. When that node fails, the events that it has not handled are lost. Names
    /// that start with `duractor.` are reserved.
    ///
    /// Events of different nodes can reach a common recipient out of order, so the group's node
    /// repeats the state about five seconds after a node has subscribed, gone down or returned, or
    /// another node has handled an event. The last event about the health, and about each node's
    /// reachability and disk, therefore ends up true. An event counts as handled when its
    /// subscriber asks for the next one. If you miss an event or fail to pass it on, replace the
    /// subscription to get a repetition.
    pub fn events_in_group(&self, group: &str) -> NodeEvents {
        self.events.subscribe(None, Some(group))
    }
}
