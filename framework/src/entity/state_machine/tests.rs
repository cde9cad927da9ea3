//! Tests of the state machine alone, without actors, a journal or a runtime.

use duractor_journal::{CommitStatus, RequestId, ShardId, check::bytes_of};
use tokio::sync::oneshot;

use super::{window::CompletedRequest, *};
use crate::{
    codec::{CodecError, Schema, command::Command, event::Event},
    entity::{
        effect::{Effect, Handle, Persist},
        envelope::{Answered, asked, into_reply},
        erased::{erase, erase_state},
        erased_effect::{Options, Source},
        event_sourced::EventSourced,
        system_state::{DedupResult, Origin},
    },
};

/// An entity that sums the first byte of each event.
pub(crate) struct Sum;
pub(crate) struct Added(u8);

impl Event for Added {
    fn schemas() -> &'static [Schema] {
        &[Schema { name: "added", version: 1 }]
    }

    fn schema(&self) -> Schema {
        Self::schemas()[0]
    }

    fn encode(&self) -> Result<Bytes, CodecError> {
        Ok(Bytes::from(vec![self.0]))
    }

    fn decode(_: &str, _: u16, payload: &[u8]) -> Result<Vec<Self>, CodecError> {
        Ok(payload.iter().map(|by| Added(*by)).collect())
    }
}

macro_rules! command {
    ($name:ident, |$byte:pat_param| $decoded:expr, |$it:pat_param| $encoded:expr) => {
        impl Command for $name {
            type Reply = u64;
            const NAME: &'static str = stringify!($name);
            const VERSION: u16 = 1;

            fn encode(&self) -> Result<Bytes, CodecError> {
                let $it = self;
                Ok(vec![$encoded].into())
            }

            fn decode(version: u16, payload: &[u8]) -> Result<Self, CodecError> {
                assert_ne!(version, 13, "unlucky");
                let &[$byte] = payload else {
                    return Err(CodecError::UnknownName { name: String::new() });
                };
                Ok($decoded)
            }
        }
    };
}

pub(crate) struct Add(pub(crate) u8);
pub(crate) struct AddAndLeave(pub(crate) u8);
pub(crate) struct Get;
command!(Add, |by| Add(by), |it| it.0);
command!(AddAndLeave, |by| AddAndLeave(by), |it| it.0);
command!(Get, |_| Get, |_| 0);

impl EventSourced for Sum {
    const KIND: &'static str = "sum";
    type State = u64;
    type Event = Added;
    type Commands = (Add, AddAndLeave, Get);

    fn apply(state: &mut u64, event: &Added) {
        assert_ne!(event.0, 13, "unlucky");
        *state += u64::from(event.0);
    }

    /// Accepts any bytes.
    fn upgrade_state(&self, _: u16, _: &[u8]) -> Option<u64> {
        Some(0)
    }
}

impl Handle<Add> for Sum {
    fn handle(&self, _: &u64, add: Add, _: &Context) -> Effect<Self, u64> {
        Self::persist(Added(add.0)).reply(|sum| *sum)
    }
}

impl Handle<AddAndLeave> for Sum {
    fn handle(&self, _: &u64, add: AddAndLeave, _: &Context) -> Effect<Self, u64> {
        Self::persist(Added(add.0)).reply(|sum| *sum).passivate()
    }
}

impl Handle<Get> for Sum {
    fn handle(&self, sum: &u64, _: Get, _: &Context) -> Effect<Self, u64> {
        Effect::reply(*sum)
    }
}

/// A test harness around the state machine.
struct Harness {
    core: StateMachine,
    rules: Rules,
}

/// The channel of a command's reply, and the function that restores its type.
struct ReplyReceiver(oneshot::Receiver<Result<Answered, AskError>>, fn(Answered) -> u64);

impl ReplyReceiver {
    fn try_recv(&mut self) -> Result<Result<u64, AskError>, oneshot::error::TryRecvError> {
        self.0.try_recv().map(|reply| reply.map(self.1))
    }
}

impl Harness {
    fn new() -> Self {
        let id = EntityId::new("sum", "one").unwrap();
        let core = StateMachine::new(id, erase_state::<Sum>(0), Seq::ZERO, Default::default());
        Self { core, rules: Rules::new(erase(Arc::new(Sum)), Limits::default()) }
    }

    fn command<C>(&mut self, command: C, options: Options) -> (Decision, ReplyReceiver)
    where
        C: Command<Reply = u64>,
        Sum: Handle<C>,
    {
        let (reply, reply_result) = oneshot::channel();
        let envelope = asked::<Sum, C>(command, options, reply);
        let reply = ReplyReceiver(reply_result, into_reply::<Sum, C>);
        (self.core.command(&self.rules, Timestamp(7), envelope).0, reply)
    }

    fn add(&mut self, by: u8) -> (PendingBatch, ReplyReceiver) {
        self.add_with(by, Options::default())
    }

    fn add_with(&mut self, by: u8, options: Options) -> (PendingBatch, ReplyReceiver) {
        let (Decision::Submit(draft), reply) = self.command(Add(by), options) else {
            panic!("expected a batch")
        };
        (draft, reply)
    }

    fn get(&mut self) -> ReplyReceiver {
        self.command(Get, Options::default()).1
    }

    /// Sends all ready replies and returns their number.
    fn release(&mut self) -> usize {
        let mut released = 0;
        while let Some(Released { held, error }) = self.core.release(&self.rules) {
            let mut envelope = held.envelope.unwrap();
            error.into_iter().for_each(|error| envelope.reject(error));
            envelope.send();
            released += 1;
        }
        released
    }
}

fn value(reply: &mut ReplyReceiver) -> u64 {
    reply.try_recv().unwrap().unwrap()
}

fn decode_image(
    settings: &EntitySettings,
    version: u16,
    bytes: &[u8],
) -> Result<(u64, Vec<CompletedRequest>, SystemState), String> {
    let (state, window, meta) = image::decode(&*erase(Arc::new(Sum)), settings, version, bytes)?;
    Ok((*state.typed::<Sum>(), window, meta))
}

fn with_request_id() -> Options {
    Options { request_id: Some(RequestId::new("r").unwrap()), ..Options::default() }
}

fn completed(reply: &'static [u8]) -> CompletedRequest {
    let id = RequestId::new("r").unwrap();
    CompletedRequest { id, seq: Seq(5), at: Timestamp(7), reply: reply.into() }
}

fn full() -> JournalError {
    JournalError::DiskFull { message: "planted".into() }
}

#[test]
fn read_waits_only_for_events_it_saw() {
    let mut harness = Harness::new();
    let mut before = harness.get();
    assert_eq!((harness.release(), value(&mut before)), (1, 0), "nothing is in flight");
    let (first, mut one) = harness.add(1);
    let mut read = harness.get();
    let (second, mut two) = harness.add(2);
    assert_eq!((first.expected, first.last), (Seq(0), Seq(1)));
    assert_eq!((second.expected, second.last), (Seq(1), Seq(2)));
    assert_eq!(harness.release(), 0);
    harness.core.resolve(Seq(1), Ok(()));
    assert_eq!(harness.release(), 2, "the first write and the read after it");
    assert_eq!((value(&mut one), value(&mut read)), (1, 1));
    assert!(two.try_recv().is_err());
    harness.core.resolve(Seq(2), Ok(()));
    assert_eq!((harness.release(), value(&mut two)), (1, 3));
}

/// An entity that joins a pending confirmation round again for a later read gets the result for
/// both reads.
#[test]
fn round_joined_twice_covers_both_reads() {
    let mut harness = Harness::new();
    harness.core.pipeline().confirm_reads();
    let mut one = harness.get();
    harness.core.pipeline().asked(7);
    let mut two = harness.get();
    harness.core.pipeline().asked(7);
    assert_eq!(harness.release(), 0);
    harness.core.pipeline().confirmed(7, Ok(()));
    assert_eq!((harness.release(), value(&mut one), value(&mut two)), (2, 0, 0));
}

#[test]
fn early_rejection_does_not_fail_earlier_batches() {
    let mut harness = Harness::new();
    let (_, mut one) = harness.add(1);
    let (_, mut two) = harness.add(2);
    let mut read = harness.get();
    assert!(!harness.core.pipeline().has_rejected_batch());
    harness.core.resolve(Seq(2), Err(full()));
    assert_eq!(harness.release(), 0, "the first batch is still in flight");
    assert!(harness.core.pipeline().failed().is_none());
    assert!(
        harness.core.pipeline().has_rejected_batch(),
        "the speculative state will never be committed"
    );
    harness.core.resolve(Seq(1), Ok(()));
    assert_eq!((harness.release(), value(&mut one)), (3, 1));
    let rejected = two.try_recv().unwrap().unwrap_err();
    assert!(matches!(rejected, AskError::Journal(JournalError::DiskFull { .. })), "{rejected}");
    let aborted = read.try_recv().unwrap().unwrap_err();
    assert!(matches!(aborted, AskError::Aborted { effect: CommitStatus::None, .. }), "{aborted}");
    assert!(harness.core.pipeline().failed().is_some());
    assert!(!harness.core.has_capacity(&harness.rules.settings), "no further commands are handled");
}

/// Commands queued behind a deposed leader's in-flight write are rejected as temporarily
/// unavailable.
#[test]
fn unexecuted_commands_are_retryable_after_leadership_loss() {
    let mut harness = Harness::new();
    let (_, mut one) = harness.add(1);
    let (_, mut two) = harness.add(2);
    let mut read = harness.get();
    let shard = ShardId(0);
    let reason = "planted".to_owned();
    harness.core.resolve(Seq(2), Err(JournalError::NotLeader { shard, leader: None }));
    harness.core.resolve(Seq(1), Err(JournalError::OutcomeUnknown { shard, reason }));
    assert_eq!(harness.release(), 3);
    assert_eq!(one.try_recv().unwrap().unwrap_err().commit_status(), CommitStatus::Unknown);
    for reply in [&mut two, &mut read] {
        let error = reply.try_recv().unwrap().unwrap_err();
        assert!(matches!(error, AskError::Unavailable { .. }), "{error}");
    }
}

#[test]
fn duplicate_of_failed_in_flight_request_has_unknown_outcome() {
    let mut harness = Harness::new();
    let (draft, mut first) = harness.add_with(1, with_request_id());
    assert!(draft.request.is_some_and(|request| request.id.as_str() == "r"));
    let (Decision::Held, mut repeat) = harness.command(Add(1), with_request_id()) else {
        panic!("expected a duplicate")
    };
    let lost = JournalError::FailedUnderWay { cause: "planted".into() };
    harness.core.resolve(Seq(1), Err(lost));
    assert_eq!(harness.release(), 2);
    for reply in [&mut first, &mut repeat] {
        assert_eq!(reply.try_recv().unwrap().unwrap_err().commit_status(), CommitStatus::Unknown);
    }
}

#[test]
fn in_flight_batches_are_bounded_by_bytes() {
    let mut harness = Harness::new();
    let settings = EntitySettings::default().max_in_flight(100).max_in_flight_bytes(2);
    assert!(harness.core.has_capacity(&settings));
    harness.add(1);
    assert!(harness.core.has_capacity(&settings), "one byte is in flight");
    harness.add(1);
    assert!(!harness.core.has_capacity(&settings));
    harness.core.resolve(Seq(1), Ok(()));
    assert!(harness.core.has_capacity(&settings));
}

/// On a full disk, a write is rejected before its events are applied, so the incarnation continues.
#[test]
fn write_rejected_for_disk_space_changes_nothing() {
    let mut harness = Harness::new();
    let (draft, mut one) = harness.add(1);
    let bytes = bytes_of(&harness.core.context.entity, None, &draft.events);
    harness.core.set_backpressure(Some(Backpressure { bytes: bytes - 1, error: full() }));
    let (Decision::Held, mut rejected) = harness.command(Add(2), Options::default()) else {
        panic!("expected a rejection for lack of disk space")
    };
    let mut read = harness.get();
    harness.core.resolve(Seq(1), Ok(()));
    assert_eq!((harness.release(), value(&mut one), value(&mut read)), (3, 1, 1));
    let rejected = rejected.try_recv().unwrap().unwrap_err();
    assert!(matches!(rejected, AskError::Journal(JournalError::DiskFull { .. })), "{rejected}");
    harness.core.set_backpressure(Some(Backpressure { bytes, error: full() }));
    assert_eq!(harness.add(2).0.expected, Seq(1), "the batch fits exactly");
}

/// A reply too large to store is still sent, and the incarnation continues.
#[test]
fn oversized_delivery_reply_is_not_stored() {
    let mut harness = Harness::new();
    let from = EntityId::new("sum", "two").unwrap();
    let since = Timestamp(1);
    let origin = |number| Origin::Delivery { from: from.clone(), number, since, wants_reply: true };
    let options = |number| Options::from(Source::Durable(Box::new(origin(number))));
    let (draft, _) = harness.add_with(1, options(1));
    let judge = |harness: &Harness, number| harness.core.meta.classify(&origin(number));
    assert!(matches!(judge(&harness, 1), DedupResult::Repeat(Some(_))));
    harness.rules.limits.max_payload_bytes = draft.events[1].payload.len() - 1;
    let (draft, mut reply) = harness.add_with(1, options(2));
    assert_eq!((draft.expected, draft.last), (Seq(2), Seq(4)));
    assert_eq!(judge(&harness, 2), DedupResult::Repeat(None));
    harness.core.resolve(Seq(2), Ok(()));
    harness.core.resolve(Seq(4), Ok(()));
    assert_eq!((harness.release(), value(&mut reply)), (2, 2));
}

/// The combined size of a reply and its events is checked before submission, so the commands behind
/// it do not fail.
#[test]
fn request_with_oversized_reply_is_not_submitted() {
    let mut harness = Harness::new();
    let (draft, mut before) = harness.add(1);
    harness.rules.limits.max_batch_bytes =
        bytes_of(&harness.core.context.entity, None, &draft.events);
    let (Decision::Crashed(_, reason), _) = harness.command(Add(1), with_request_id()) else {
        panic!("expected the batch with its reply to be too large")
    };
    assert!(reason.contains("batch"), "{reason}");
    harness.core.resolve(Seq(1), Ok(()));
    assert_eq!((harness.release(), value(&mut before)), (1, 1));
}

#[test]
fn panic_in_apply_ends_incarnation() {
    let mut harness = Harness::new();
    let (decision, _) = harness.command(Add(13), Options::default());
    let Decision::Crashed(_, reason) = decision else { panic!("expected a crash") };
    assert!(reason.contains("unlucky"), "{reason}");
}

#[test]
fn snapshot_excludes_later_speculative_events() {
    let mut harness = Harness::new();
    harness.rules.settings = EntitySettings::default().snapshot_every(2);
    for by in 1..=3 {
        harness.add(by);
    }
    for seq in 1..=3 {
        harness.core.resolve(Seq(seq), Ok(()));
    }
    let released = std::iter::from_fn(|| harness.core.release(&harness.rules));
    let images: Vec<_> = released.map(|it| it.held.snapshot).collect();
    let Some(image) = &images[1] else { panic!("expected a snapshot after the second event") };
    assert!(images[0].is_none() && images[2].is_none());
    let (state, _, _) = decode_image(&harness.rules.settings, 1, image).unwrap();
    assert_eq!(
        state, 3,
        "the snapshot excludes the third event, which was handled before the second was committed"
    );
}

#[test]
fn snapshot_decodes_completely_or_not_at_all() {
    let settings = EntitySettings::default();
    let window = [completed(b"reply")];
    let image = image::encode(None, &[0xac, 0x02], &window, &SystemState::default()).unwrap();
    let (state, kept, _) = decode_image(&settings, 1, &image).unwrap();
    assert_eq!((state, kept), (300, window.to_vec()));
    for cut in 0..image.len() {
        assert!(decode_image(&settings, 1, &image[..cut]).is_err(), "truncated at {cut}");
    }
    let longer = [&image[..], &[0]].concat();
    assert!(decode_image(&settings, 1, &longer).is_err());
    assert!(decode_image(&settings, 2, &image).is_err(), "written by a newer release");
    let (state, ..) = decode_image(&settings.state_version(3), 2, &image).unwrap();
    assert_eq!(state, 0, "upgraded");
}

/// This format is on users' disks, so never change the expected bytes.
#[test]
fn snapshot_encoding_is_stable() {
    let window = [completed(&[9])];
    let image = image::encode(None, &[0xac, 0x02], &window, &SystemState::default()).unwrap();
    assert_eq!(&image[..], [1, 1, 1, b'r', 5, 7, 1, 9, 0xac, 0x02]);
}

/// Handlers of deliveries and reminders get their deduplication identity as an idempotency key.
#[test]
fn idempotency_key_is_stable_across_retries() {
    let key = |origin: Option<Origin>, request: Option<&str>| {
        let mut harness = Harness::new();
        let request_id = request.map(|id| RequestId::new(id).unwrap());
        let source = origin.map(Box::new).map_or(Source::Ask, Source::Durable);
        let options = Options { request_id, ..source.into() };
        drop(harness.command(Add(1), options));
        let key = harness.core.context.idempotency_key();
        harness.add(1);
        assert_eq!(harness.core.context.idempotency_key(), None, "the next command has no key");
        key
    };
    let (from, since) = (EntityId::new("sum", "two").unwrap(), Timestamp(7));
    let delivery = Origin::Delivery { from, number: 3, since, wants_reply: false };
    for _ in 0..2 {
        let key = key(Some(delivery.clone()), None);
        assert_eq!(key.as_deref(), Some("delivery 3 of sum/two"));
    }
    assert_eq!(key(None, Some("r")).as_deref(), Some("r"));
    let mut context = Harness::new().core.context.clone();
    context.origin = Some(Box::new(Origin::Reminder { id: 2, given_up: None }));
    assert_eq!(context.idempotency_key().as_deref(), Some("reminder 2 of sum/one"));
}
