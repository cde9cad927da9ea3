//! Frame priorities, and deferred replies that are sent once a full link has capacity again.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{
    Member, Transport,
    transport::{Channel, Priority, SendError},
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// The interval between attempts to send deferred replies.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Frames larger than this are sent as Bulk.
const BULK_THRESHOLD: usize = 64 << 10;

/// The bytes of replies queued in a lane from which its peer's commands are refused.
const BACKED_UP_BYTES: usize = 64 << 20;

/// The maximum bytes queued in a lane. The commands that were admitted before it backed up still add
/// their replies.
const MAX_BYTES: usize = 1 << 30;

/// The overhead charged per reply, so that small ones are bounded too. Frames are allocated with
/// spare capacity.
const REPLY_OVERHEAD: usize = 256;

/// Returns the priority class of a request or reply.
///
/// A frame delays later frames of its class, and the entries and heartbeats of journal groups are
/// Data. Behind tens of megabytes, a leader would be silent long enough to be deposed. Replies need
/// no ordering, and neither do requests whose callers wait for them.
pub(crate) fn class_of(frame: &Bytes) -> Priority {
    if frame.len() > BULK_THRESHOLD { Priority::Bulk } else { Priority::Data }
}

fn cost(reply: &Bytes) -> usize {
    reply.len() + REPLY_OVERHEAD
}

/// A reply and its caller's deadline.
type DeferredReply = (Bytes, Instant);

/// A destination and priority class, so that small replies do not wait behind large ones.
type Lane = (Member, Priority);

/// The replies queued for a lane, in order.
#[derive(Default)]
struct Queue {
    replies: VecDeque<DeferredReply>,
    bytes: usize,
}

/// The deferred replies. One task per lane sends them; with one task per reply, thousands would
/// keep retrying on a node that is already overloaded.
pub(crate) struct DeferredReplies {
    transport: Arc<dyn Transport>,
    channel: Channel,
    /// Each lane in this map has a running task.
    waiting: Mutex<BTreeMap<Lane, Queue>>,
}

impl DeferredReplies {
    /// Creates the queue for the replies on one channel.
    pub(crate) fn new(transport: Arc<dyn Transport>, channel: Channel) -> Arc<Self> {
        Arc::new(Self { transport, channel, waiting: Mutex::default() })
    }

    /// Queues a reply, to be sent once the link has capacity for it and for those before it.
    /// Returns false if the queue is full.
    pub(crate) fn send(self: &Arc<Self>, to: Member, frame: Bytes, until: Instant) -> bool {
        let lane = (to, class_of(&frame));
        let mut waiting = self.waiting.lock();
        let has_task = waiting.contains_key(&lane);
        let queue = waiting.entry(lane).or_default();
        if queue.bytes >= MAX_BYTES {
            return false;
        }
        queue.bytes += cost(&frame);
        queue.replies.push_back((frame, until));
        drop(waiting);
        if !has_task {
            tokio::spawn(send_all(Arc::downgrade(self), lane));
        }
        true
    }

    /// Returns whether so many replies wait for a peer that it must not cause more.
    pub(crate) fn is_backed_up(&self, to: Member) -> bool {
        let waiting = self.waiting.lock();
        waiting.iter().any(|((peer, _), queue)| *peer == to && queue.bytes >= BACKED_UP_BYTES)
    }

    fn next(&self, lane: Lane) -> Option<DeferredReply> {
        let mut waiting = self.waiting.lock();
        let queue = waiting.get_mut(&lane)?;
        let Some((frame, until)) = queue.replies.pop_front() else {
            waiting.remove(&lane);
            return None;
        };
        queue.bytes -= cost(&frame);
        Some((frame, until))
    }

    fn put_back(&self, lane: Lane, (frame, until): DeferredReply) {
        let mut waiting = self.waiting.lock();
        let queue = waiting.entry(lane).or_default();
        queue.bytes += cost(&frame);
        queue.replies.push_front((frame, until));
    }

    /// Sends as many replies as the link accepts, and returns whether none is left.
    fn send_some(&self, lane: Lane) -> bool {
        let (to, class) = lane;
        let mut all = true;
        let mut expired = 0_u64;
        while let Some((frame, until)) = self.next(lane) {
            if Instant::now() >= until {
                expired += 1;
                continue;
            }
            let sent = self.transport.send(to, self.channel, class, frame.clone());
            // If the link is lost, the caller notices that itself.
            if sent == Err(SendError::Full) {
                self.put_back(lane, (frame, until));
                all = false;
                break;
            }
        }
        if expired > 0 {
            tracing::warn!(%to, expired, "dropped replies because the link stayed full until \
                                          their callers timed out");
        }
        all
    }
}

async fn send_all(late: Weak<DeferredReplies>, lane: Lane) {
    loop {
        sleep(RETRY_INTERVAL).await;
        if late.upgrade().is_none_or(|late| late.send_some(lane)) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use duractor_journal::CommitStatus;

    use super::*;
    use crate::{
        entity::{
            erased_effect::{Options, Source},
            error::AskError,
        },
        net::mock_transport::{MockTransport, PEER, Wire},
        sharding::router::{Router, wire::Frame},
    };

    /// A mock link that accepts only frames smaller than a limit.
    #[derive(Default)]
    struct LimitedLink {
        size_limit: AtomicUsize,
        tries: AtomicUsize,
        sent: Mutex<Vec<(Priority, Bytes)>>,
    }

    impl LimitedLink {
        fn new(size_limit: usize) -> Arc<Wire<Self>> {
            Wire::new(Self { size_limit: AtomicUsize::new(size_limit), ..Self::default() })
        }

        fn open(&self) {
            self.size_limit.store(usize::MAX, SeqCst);
        }

        /// Returns the classes of the frames sent.
        fn classes(&self) -> Vec<Priority> {
            self.sent.lock().iter().map(|(class, _)| *class).collect()
        }
    }

    impl MockTransport for LimitedLink {
        fn send(&self, class: Priority, frame: Bytes) -> Result<(), SendError> {
            self.tries.fetch_add(1, SeqCst);
            if frame.len() >= self.size_limit.load(SeqCst) {
                return Err(SendError::Full);
            }
            self.sent.lock().push((class, frame));
            Ok(())
        }
    }

    /// One task retries all deferred replies to a peer.
    #[tokio::test(start_paused = true)]
    async fn deferred_replies_share_one_task() {
        let link = LimitedLink::new(0);
        let late = DeferredReplies::new(link.clone(), Channel::Entities);
        let until = Instant::now() + Duration::from_secs(60);
        let replies: Vec<_> =
            (0..100).map(|number| (Priority::Data, Bytes::from(vec![number]))).collect();
        for (_, reply) in &replies {
            assert!(late.send(PEER, reply.clone(), until));
        }
        sleep(10 * RETRY_INTERVAL).await;
        let tries = link.tries.load(SeqCst);
        assert!((1..=10).contains(&tries), "{tries} attempts");
        link.open();
        sleep(10 * RETRY_INTERVAL).await;
        assert_eq!(*link.sent.lock(), replies);
        assert!(late.waiting.lock().is_empty(), "the lane's task has ended");
    }

    /// A deferred reply is not sent once its caller's deadline has passed.
    #[tokio::test(start_paused = true)]
    async fn expired_reply_is_dropped() {
        let link = LimitedLink::new(0);
        let late = DeferredReplies::new(link.clone(), Channel::Entities);
        assert!(late.send(PEER, Bytes::new(), Instant::now() + 2 * RETRY_INTERVAL));
        sleep(10 * RETRY_INTERVAL).await;
        assert!(late.waiting.lock().is_empty());
        assert!(late.send(PEER, Bytes::new(), Instant::now()));
        link.open();
        sleep(10 * RETRY_INTERVAL).await;
        assert!(late.waiting.lock().is_empty());
        assert!(link.sent.lock().is_empty());
    }

    /// Large replies are sent as Bulk, because journal heartbeats are sent as Data.
    #[tokio::test]
    async fn large_reply_does_not_delay_heartbeats() {
        let link = LimitedLink::new(usize::MAX);
        let router = Router::for_test(link.clone());
        let until = Instant::now() + Duration::from_secs(60);
        for (id, bytes) in [(1, 0), (2, BULK_THRESHOLD + 1)] {
            router.reply((PEER, id, until), Ok(Bytes::from(vec![0; bytes])));
        }
        assert_eq!(link.classes(), [Priority::Data, Priority::Bulk]);
    }

    /// Large commands are sent as Bulk, except for fire-and-forget commands, which must stay in
    /// order.
    #[tokio::test(start_paused = true)]
    async fn large_command_does_not_delay_heartbeats() {
        let link = LimitedLink::new(usize::MAX);
        let router = Router::for_test(link.clone());
        for (bytes, source) in
            [(0, Source::Ask), (BULK_THRESHOLD, Source::Ask), (BULK_THRESHOLD, Source::Tell)]
        {
            let options = Options::from(source);
            let until = Instant::now() + Duration::from_secs(1);
            let error = router.rejection(bytes, options, until).await;
            assert!(matches!(error, AskError::Timeout { .. }), "the mock link never replies");
        }
        assert_eq!(link.classes(), [Priority::Data, Priority::Bulk, Priority::Data]);
    }

    /// The command had no effect, so it is retried within its caller's timeout.
    #[tokio::test]
    async fn large_command_on_full_link_is_retryable() {
        let link = LimitedLink::new(BULK_THRESHOLD);
        let router = Router::for_test(link.clone());
        let until = Instant::now() + Duration::from_secs(60);
        let error = router.rejection(BULK_THRESHOLD, Options::default(), until).await;
        assert!(matches!(error, AskError::Unavailable { .. }) && error.is_transient(), "{error}");
        assert_eq!(error.commit_status(), CommitStatus::None);
    }

    /// The replies of executed commands wait, and the peer's next command has no effect.
    #[tokio::test(start_paused = true)]
    async fn backed_up_replies_hold_back_commands() {
        let link = LimitedLink::new(BULK_THRESHOLD);
        let router = Router::for_test(link.clone());
        let until = Instant::now() + Duration::from_secs(60);
        for id in 1..=3 {
            router.reply((PEER, id, until), Ok(Bytes::from(vec![0; BACKED_UP_BYTES / 2])));
        }
        router.rejection(0, Options::default(), Instant::now() + RETRY_INTERVAL).await;
        let (_, command) = link.sent.lock().pop().expect("a command");
        router.frame(PEER, Frame::decode(&command));
        sleep(RETRY_INTERVAL).await;
        let (_, reply) = link.sent.lock().pop().expect("a reply");
        let Ok(Frame::Reply { reply: Err(refusal), .. }) = Frame::decode(&reply) else { panic!() };
        assert!(refusal.text.contains("replies") && refusal.is_transient, "{refusal:?}");
        link.open();
        sleep(2 * RETRY_INTERVAL).await;
        assert_eq!(link.classes(), [Priority::Bulk; 3]);
        assert!(!router.late.is_backed_up(PEER));
    }

    /// Beyond the limit on deferred replies, callers get an error instead of their reply.
    #[tokio::test]
    async fn deferred_replies_are_bounded() {
        let link = LimitedLink::new(BULK_THRESHOLD);
        let router = Router::for_test(link.clone());
        let (reply, until) = (Bytes::from(vec![0; 1 << 20]), Instant::now() + RETRY_INTERVAL);
        let queued = (0..2048).take_while(|_| router.late.send(PEER, reply.clone(), until));
        assert_eq!(queued.count(), MAX_BYTES >> 20);
        router.reply((PEER, 7, until), Ok(reply));
        let sent = link.sent.lock().clone();
        let [(Priority::Data, frame)] = &sent[..] else { panic!("{} were sent", sent.len()) };
        let reported = Frame::decode(frame).expect("a frame");
        let Frame::Reply { id: 7, reply: Err(rejection) } = &reported else {
            panic!("{reported:?}")
        };
        assert!(rejection.text.starts_with("executed") && rejection.is_transient, "{rejection:?}");
    }
}
