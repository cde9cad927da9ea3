//! A node's buffer of events, and the subscriptions that read it.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use duractor_journal::{NodeId, Timestamp, env::Clock};
use futures_util::{Stream, StreamExt};
use parking_lot::{Mutex, MutexGuard};

use super::{
    event::{NodeEvent, NodeEventId, NodeEventKind},
    observer::Change,
};
use crate::support::ring::Ring;

/// The number of events that a subscriber can fall behind.
const CAPACITY: usize = 1024;

/// The events that this node has observed.
pub(super) struct Feed {
    pub(super) me: NodeId,
    pub(super) run: u64,
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Each event, the groups that receive it on this node, and whether only they do.
    events: Ring<(NodeEvent, BTreeSet<String>, bool), CAPACITY>,
    subscribers: BTreeMap<u64, Subscriber>,
    last_subscriber: u64,
    closed: bool,
}

#[derive(Default)]
struct Subscriber {
    /// The group, and when the subscriber joined it.
    group: Option<(String, Timestamp)>,
    waker: Option<Waker>,
    /// The number of events that the subscriber has received.
    received: u64,
    /// That number when the subscriber last asked for an event.
    handled: u64,
}

impl Feed {
    pub(super) fn new(me: NodeId, clock: Arc<dyn Clock>) -> Self {
        Self { me, run: clock.now().0, clock, state: Mutex::default() }
    }

    fn id(&self, number: u64) -> NodeEventId {
        NodeEventId { observer: self.me, run: self.run, number }
    }

    pub(super) fn publish(&self, changes: Vec<Change>) {
        let at = self.clock.now();
        let mut state = self.state.lock();
        for Change { node, kind, groups, is_repetition } in changes {
            let id = self.id(state.events.last() + 1);
            state.events.push((NodeEvent { id, at, node, kind }, groups, is_repetition));
        }
        wake_all(state);
    }

    /// Ends the subscriptions once they have received the buffered events.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        wake_all(state);
    }

    /// Returns the groups that have a subscriber, and when the oldest one joined.
    pub(super) fn groups(&self) -> BTreeMap<String, u64> {
        let state = self.state.lock();
        let newest_first = state.subscribers.values().rev().filter_map(|it| it.group.clone());
        newest_first.map(|(group, since)| (group, since.0)).collect()
    }

    /// Returns how many events the subscribers of each group have handled.
    pub(super) fn handled(&self) -> BTreeMap<String, u64> {
        let mut all = BTreeMap::new();
        for subscriber in self.state.lock().subscribers.values() {
            if let (Some((group, _)), 1..) = (&subscriber.group, subscriber.handled) {
                *all.entry(group.clone()).or_default() += subscriber.handled;
            }
        }
        all
    }

    pub(super) fn subscribe(
        self: &Arc<Self>,
        after: Option<NodeEventId>,
        group: Option<&str>,
    ) -> NodeEvents {
        let now = self.clock.now();
        let mut state = self.state.lock();
        state.last_subscriber += 1;
        let key = state.last_subscriber;
        let last = state.events.last();
        let group = group.map(|group| (group.to_owned(), now));
        state.subscribers.insert(key, Subscriber { group, ..Subscriber::default() });
        let known = after.filter(|id| *id == self.id(id.number) && id.number <= last);
        let has_gap = after.is_some() && known.is_none();
        NodeEvents { feed: self.clone(), key, read: known.map_or(last, |id| id.number), has_gap }
    }
}

fn wake_all(mut state: MutexGuard<'_, State>) {
    let wakers: Vec<_> = state.subscribers.values_mut().filter_map(|it| it.waker.take()).collect();
    drop(state);
    wakers.into_iter().for_each(Waker::wake);
}

/// A subscription to a node's [events](crate::Node::events). It is a [`Stream`], which ends when
/// the node begins to shut down.
#[must_use = "dropping a subscription ends it"]
pub struct NodeEvents {
    feed: Arc<Feed>,
    key: u64,
    /// The number of the last event that was returned or skipped.
    read: u64,
    /// Whether the subscription was to resume from a position that this node does not know.
    has_gap: bool,
}

impl NodeEvents {
    /// Waits for the next event. Returns `None` once the node has begun to shut down.
    ///
    /// # Cancel safety
    ///
    /// No event is lost if the future is dropped.
    pub async fn recv(&mut self) -> Option<NodeEvent> {
        self.next().await
    }

    /// Returns the position from which [`Node::events_after`](crate::Node::events_after) continues
    /// this subscription.
    #[must_use]
    pub fn position(&self) -> NodeEventId {
        self.feed.id(self.read)
    }

    fn missed(&self, count: Option<u64>) -> NodeEvent {
        let at = self.feed.clock.now();
        let node = self.feed.me;
        NodeEvent { id: self.position(), at, node, kind: NodeEventKind::Missed { count } }
    }
}

impl Stream for NodeEvents {
    type Item = NodeEvent;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<NodeEvent>> {
        let this = self.get_mut();
        if std::mem::take(&mut this.has_gap) {
            return Poll::Ready(Some(this.missed(None)));
        }
        let mut state = this.feed.state.lock();
        let State { events, subscribers, closed, .. } = &mut *state;
        let Some(subscriber) = subscribers.get_mut(&this.key) else { return Poll::Ready(None) };
        subscriber.handled = subscriber.received;
        let (dropped, unread) = events.after(this.read);
        if dropped > 0 {
            this.read += dropped;
            return Poll::Ready(Some(this.missed(Some(dropped))));
        }
        for (event, groups, is_repetition) in unread {
            this.read += 1;
            if subscriber.group.as_ref().map_or(!is_repetition, |it| groups.contains(&it.0)) {
                subscriber.received += 1;
                return Poll::Ready(Some(event.clone()));
            }
        }
        subscriber.waker = Some(cx.waker().clone());
        if *closed { Poll::Ready(None) } else { Poll::Pending }
    }
}

impl Drop for NodeEvents {
    fn drop(&mut self) {
        let subscriber = self.feed.state.lock().subscribers.remove(&self.key);
        drop(subscriber);
    }
}

#[cfg(test)]
mod tests {
    use duractor_journal::Env;
    use futures_util::FutureExt;

    use super::*;

    fn publish(feed: &Feed, count: usize) {
        let change = |_| Change::new(NodeId(2), NodeEventKind::NodeUp, BTreeSet::new());
        feed.publish((0..count).map(change).collect());
    }

    fn next(events: &mut NodeEvents) -> Option<(u64, NodeEventKind)> {
        events.recv().now_or_never().flatten().map(|event| (event.id.number, event.kind))
    }

    #[test]
    fn slow_subscriber_learns_how_many_events_it_missed() {
        let feed = Arc::new(Feed::new(NodeId(1), Env::production().clock));
        publish(&feed, 3);
        let mut events = feed.subscribe(None, None);
        publish(&feed, CAPACITY + 5);
        assert_eq!(next(&mut events), Some((8, NodeEventKind::Missed { count: Some(5) })));
        let rest: Vec<_> = std::iter::from_fn(|| next(&mut events)).map(|it| it.0).collect();
        assert_eq!(rest, (9..9 + CAPACITY as u64).collect::<Vec<_>>());
    }

    #[test]
    fn foreign_position_starts_with_a_gap() {
        let feed = Arc::new(Feed::new(NodeId(1), Env::production().clock));
        publish(&feed, 3);
        let known = feed.id(2);
        assert_eq!(next(&mut feed.subscribe(Some(known), None)), Some((3, NodeEventKind::NodeUp)));
        let other_node = NodeEventId { observer: NodeId(2), ..known };
        for id in [other_node, NodeEventId { run: 1, ..known }, feed.id(u64::MAX)] {
            let mut events = feed.subscribe(Some(id), None);
            assert_eq!(next(&mut events), Some((3, NodeEventKind::Missed { count: None })));
            assert_eq!(next(&mut events), None);
        }
        assert!(feed.state.lock().subscribers.is_empty());
    }
}
