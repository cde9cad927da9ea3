//! How urgent a frame is, and answers for which a link had no room: they go when it has some.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{
    Member, Transport,
    transport::{Channel, Class, SendError},
};
use tokio::time::{Instant, sleep};

/// How often it is tried whether there is room.
pub(super) const AGAIN: Duration = Duration::from_millis(5);

/// Longer frames are Bulk.
const LONG: usize = 64 << 10;

/// So many bytes of answers wait for a lane, and one more answer.
const MAX_BYTES: usize = 64 << 20;

/// What an answer costs beside its bytes, so that short ones are bounded too: frames are made with room.
const ANSWER_COST: usize = 256;

/// How urgent a question or an answer is. A frame holds up those of its class that come after it, and the
/// entries and heartbeats of journal groups are Data: behind some tens of megabytes a leader would be silent
/// for so long that it is deposed. Answers need no order, nor do questions whose callers wait for them.
pub(crate) fn class_of(frame: &Bytes) -> Class {
    if frame.len() > LONG { Class::Bulk } else { Class::Data }
}

fn cost(answer: &Bytes) -> usize {
    answer.len() + ANSWER_COST
}

/// An answer, and until when its caller waits.
type Answer = (Bytes, Instant);

/// To whom, and how urgent: short answers do not wait for long ones.
type Lane = (Member, Class);

/// Answers that wait for a lane, in their order.
#[derive(Default)]
struct Queue {
    answers: VecDeque<Answer>,
    bytes: usize,
}

/// Answers that wait. One task sends all of a lane: with one for each, thousands would try again and again
/// where there is much to do already.
pub(crate) struct Late {
    transport: Arc<dyn Transport>,
    channel: Channel,
    /// Who is here has a task.
    waiting: Mutex<BTreeMap<Lane, Queue>>,
}

impl Late {
    /// For the answers on one channel.
    pub(crate) fn new(transport: Arc<dyn Transport>, channel: Channel) -> Arc<Self> {
        Arc::new(Self { transport, channel, waiting: Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Lane, Queue>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends an answer as soon as there is room for it and for those before it. False where too many wait.
    pub(crate) fn send(self: &Arc<Self>, to: Member, frame: Bytes, until: Instant) -> bool {
        let lane = (to, class_of(&frame));
        let mut waiting = self.lock();
        let has_task = waiting.contains_key(&lane);
        let queue = waiting.entry(lane).or_default();
        if queue.bytes >= MAX_BYTES {
            return false;
        }
        queue.bytes += cost(&frame);
        queue.answers.push_back((frame, until));
        drop(waiting);
        if !has_task {
            tokio::spawn(send_all(Arc::downgrade(self), lane));
        }
        true
    }

    fn next(&self, lane: Lane) -> Option<Answer> {
        let mut waiting = self.lock();
        let queue = waiting.get_mut(&lane)?;
        let Some((frame, until)) = queue.answers.pop_front() else {
            waiting.remove(&lane);
            return None;
        };
        queue.bytes -= cost(&frame);
        Some((frame, until))
    }

    fn put_back(&self, lane: Lane, (frame, until): Answer) {
        let mut waiting = self.lock();
        let queue = waiting.entry(lane).or_default();
        queue.bytes += cost(&frame);
        queue.answers.push_front((frame, until));
    }

    /// Sends as many as there is room for. True where that are all.
    fn send_some(&self, lane: Lane) -> bool {
        let (to, class) = lane;
        let (mut all, mut expired) = (true, 0_u64);
        while let Some((frame, until)) = self.next(lane) {
            if Instant::now() >= until {
                expired += 1;
                continue;
            }
            let sent = self.transport.send(to, self.channel, class, frame.clone());
            // Where the link is lost, the caller hears of that.
            if sent == Err(SendError::Full) {
                self.put_back(lane, (frame, until));
                all = false;
                break;
            }
        }
        if expired > 0 {
            tracing::warn!(%to, expired, "answers are not sent: the link was full for as long as their callers waited");
        }
        all
    }
}

async fn send_all(late: Weak<Late>, lane: Lane) {
    loop {
        sleep(AGAIN).await;
        if late.upgrade().is_none_or(|late| late.send_some(lane)) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use duractor_journal::{Effect, EntityId, Env};

    use super::*;
    use crate::{
        entity::{erased_effect::Options, error::AskError},
        net::mock_transport::{PEER, StandIn, Wire},
        sharding::router::{Outgoing, Router, wire::Frame},
    };

    /// A link that has room for frames that are shorter than this.
    #[derive(Default)]
    struct Narrow {
        room: AtomicUsize,
        tries: AtomicUsize,
        sent: Mutex<Vec<(Class, Bytes)>>,
    }

    impl Narrow {
        fn new(room: usize) -> Arc<Wire<Self>> {
            Wire::new(Self { room: AtomicUsize::new(room), ..Self::default() })
        }

        fn open(&self) {
            self.room.store(usize::MAX, SeqCst);
        }

        /// The classes of what was sent.
        fn classes(&self) -> Vec<Class> {
            self.sent.lock().unwrap().iter().map(|(class, _)| *class).collect()
        }
    }

    impl StandIn for Narrow {
        fn send(&self, class: Class, frame: Bytes) -> Result<(), SendError> {
            self.tries.fetch_add(1, SeqCst);
            if frame.len() >= self.room.load(SeqCst) {
                return Err(SendError::Full);
            }
            self.sent.lock().unwrap().push((class, frame));
            Ok(())
        }
    }

    /// Cause: each answer without room was a task that tried again every 5 ms. Consequence: a node with a slow
    /// link was busy with that alone. Fix: one task tries for all of a peer.
    #[tokio::test(start_paused = true)]
    async fn answers_wait_for_room_together() {
        let link = Narrow::new(0);
        let late = Late::new(link.clone(), Channel::Entities);
        let until = Instant::now() + Duration::from_secs(60);
        let answers: Vec<_> =
            (0..100).map(|number| (Class::Data, Bytes::from(vec![number]))).collect();
        for (_, answer) in &answers {
            assert!(late.send(PEER, answer.clone(), until));
        }
        sleep(10 * AGAIN).await;
        let tries = link.tries.load(SeqCst);
        assert!((1..=10).contains(&tries), "{tries} tries");
        link.open();
        sleep(10 * AGAIN).await;
        assert_eq!(*link.sent.lock().unwrap(), answers);
        assert!(late.lock().is_empty(), "its task has ended");
    }

    /// Cause: an answer that had waited was sent first, and whether its caller still did was asked only where
    /// there was no room. Consequence: a slow link was busy with what nobody heard. Fix: it is asked before.
    #[tokio::test(start_paused = true)]
    async fn an_answer_is_given_up_with_its_caller() {
        let link = Narrow::new(0);
        let late = Late::new(link.clone(), Channel::Entities);
        assert!(late.send(PEER, Bytes::new(), Instant::now() + 2 * AGAIN));
        sleep(10 * AGAIN).await;
        assert!(late.lock().is_empty());
        assert!(late.send(PEER, Bytes::new(), Instant::now()));
        link.open();
        sleep(10 * AGAIN).await;
        assert!(late.lock().is_empty());
        assert!(link.sent.lock().unwrap().is_empty());
    }

    /// Cause: answers of any length were Data, as the heartbeats of journal groups. Consequence: behind two
    /// answers of 20 MB a leader was silent for longer than an election waits. Fix: long ones are Bulk.
    #[tokio::test]
    async fn a_long_answer_holds_up_no_heartbeat() {
        let link = Narrow::new(usize::MAX);
        let router = Router::start(link.clone(), 1, &Env::production());
        let until = Instant::now() + Duration::from_secs(60);
        for (id, bytes) in [(1, 0), (2, LONG + 1)] {
            router.answer((PEER, id, until), Ok(Bytes::from(vec![0; bytes])));
        }
        assert_eq!(link.classes(), [Class::Data, Class::Bulk]);
    }

    /// Cause: commands of any length were Data, too. Consequence: a few of 20 MB silenced a leader that sent
    /// them. Fix: long ones are Bulk. Those that nobody waits for are not: they keep their order.
    #[tokio::test(start_paused = true)]
    async fn a_long_command_holds_up_no_heartbeat() {
        let link = Narrow::new(usize::MAX);
        let router = Router::start(link.clone(), 1, &Env::production());
        let entity = EntityId::new("file", "1").unwrap();
        for (bytes, told) in [(0, false), (LONG, false), (LONG, true)] {
            let payload = Bytes::from(vec![0; bytes]);
            let options = Options { told, ..Options::default() };
            let (entity, payload, options) = (&entity, &payload, &options);
            let outgoing = Outgoing { entity, command: "Put", version: 1, payload, options };
            let until = Instant::now() + Duration::from_secs(1);
            let answer = router.ask(PEER, &outgoing, false, until).await;
            assert!(matches!(answer, Err(AskError::Timeout { .. })), "nobody answers");
        }
        assert_eq!(link.classes(), [Class::Data, Class::Bulk, Class::Data]);
    }

    /// It is tried again within its caller's time: nothing has happened.
    #[tokio::test]
    async fn a_long_command_without_room_may_be_tried_again() {
        let link = Narrow::new(LONG);
        let router = Router::start(link.clone(), 1, &Env::production());
        let entity = EntityId::new("file", "1").unwrap();
        let (payload, options) = (Bytes::from(vec![0; LONG]), Options::default());
        let (entity, payload, options) = (&entity, &payload, &options);
        let outgoing = Outgoing { entity, command: "Put", version: 1, payload, options };
        let until = Instant::now() + Duration::from_secs(60);
        let error = router.ask(PEER, &outgoing, false, until).await.unwrap_err();
        assert!(matches!(error, AskError::Unavailable { .. }) && error.may_pass(), "{error}");
        assert_eq!(error.effect(), Effect::None);
    }

    /// Cause: answers waited for a link however many they were. Consequence: a caller that asked for much and
    /// read slowly filled the memory. Fix: there is a bound, and beyond it callers hear that no answer comes.
    #[tokio::test]
    async fn answers_that_wait_are_bounded() {
        let link = Narrow::new(LONG);
        let router = Router::start(link.clone(), 1, &Env::production());
        let until = Instant::now() + Duration::from_secs(60);
        for id in 1..=3 {
            router.answer((PEER, id, until), Ok(Bytes::from(vec![0; MAX_BYTES / 2])));
        }
        let sent = link.sent.lock().unwrap().clone();
        let [(Class::Data, frame)] = &sent[..] else { panic!("{} were sent", sent.len()) };
        let told = Frame::decode(frame).expect("a frame");
        let Frame::Answer { id: 3, answer: Err(refusal) } = &told else { panic!("{told:?}") };
        assert!(refusal.text.starts_with("carried out") && refusal.may_pass, "{refusal:?}");
    }
}
