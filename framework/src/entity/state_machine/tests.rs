//! The core by itself: no actors, no journal, no runtime.

use duractor_journal::{Effect as TookEffect, RequestId, ShardId, check::bytes_of};
use tokio::sync::oneshot;

use super::*;
use crate::{
    codec::{CodecError, Schema, command::Command},
    entity::{
        effect::{Effect, Handle, Persist},
        envelope::asked,
        erased_effect::Options,
        system_state::{Judgement, Origin},
    },
};

/// A sum; each event adds its first byte.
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
    ($name:ident, $reply:ty, $version:literal) => {
        impl Command for $name {
            type Reply = $reply;
            const NAME: &'static str = stringify!($name);
            const VERSION: u16 = $version;

            fn encode(&self) -> Result<Bytes, CodecError> {
                Ok(Bytes::new())
            }

            fn decode(version: u16, _: &[u8]) -> Result<Self, CodecError> {
                assert_ne!(version, 13, "unlucky");
                Err(CodecError::UnknownName { name: String::new() })
            }
        }
    };
}

pub(crate) struct Add(pub(crate) u8);
pub(crate) struct AddAndLeave(pub(crate) u8);
pub(crate) struct Get;
command!(Add, u64, 1);
command!(AddAndLeave, u64, 1);
command!(Get, u64, 1);

impl EventSourced for Sum {
    const KIND: &'static str = "sum";
    type State = u64;
    type Event = Added;
    type Commands = (Add, AddAndLeave, Get);

    fn apply(state: &mut u64, event: &Added) {
        assert_ne!(event.0, 13, "unlucky");
        *state += u64::from(event.0);
    }

    /// Finds something in any bytes.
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

/// The core and its callers.
struct Bench {
    core: Core<Sum>,
    rules: Rules<Sum>,
}

type Answer = oneshot::Receiver<Result<u64, AskError>>;

impl Bench {
    fn new() -> Self {
        let id = EntityId::new("sum", "one").unwrap();
        let core = Core::new(id, 0, Seq::ZERO, (Window::default(), Meta::default()));
        Self { core, rules: Rules::new(Arc::new(Sum), Limits::default()) }
    }

    fn command<C>(&mut self, command: C, options: Options) -> (Decision<Sum>, Answer)
    where
        C: Command<Reply = u64>,
        Sum: Handle<C>,
    {
        let (reply, answer) = oneshot::channel();
        let envelope = asked(command, options, reply);
        (self.core.command(&self.rules, Timestamp(7), envelope).0, answer)
    }

    fn add(&mut self, by: u8) -> (Draft, Answer) {
        let (Decision::Submit(draft), answer) = self.command(Add(by), Options::default()) else {
            panic!("it writes")
        };
        (draft, answer)
    }

    fn get(&mut self) -> Answer {
        self.command(Get, Options::default()).1
    }

    /// Answers what may be answered, and counts.
    fn release(&mut self) -> usize {
        let mut released = 0;
        while let Some(Released { held, error }) = self.core.release() {
            let mut envelope = held.envelope.unwrap();
            error.into_iter().for_each(|error| envelope.refuse(error));
            envelope.send();
            released += 1;
        }
        released
    }
}

fn value(answer: &mut Answer) -> u64 {
    answer.try_recv().unwrap().unwrap()
}

fn full() -> JournalError {
    JournalError::DiskFull { message: "planted".into() }
}

#[test]
fn reads_wait_for_what_they_saw_and_for_no_more() {
    let mut bench = Bench::new();
    let mut before = bench.get();
    assert_eq!((bench.release(), value(&mut before)), (1, 0), "nothing is under way");
    let (first, mut one) = bench.add(1);
    let mut read = bench.get();
    let (second, mut two) = bench.add(2);
    assert_eq!((first.expected, first.last), (Seq(0), Seq(1)));
    assert_eq!((second.expected, second.last), (Seq(1), Seq(2)));
    assert_eq!(bench.release(), 0);
    bench.core.resolve(Seq(1), Ok(()));
    assert_eq!(bench.release(), 2, "the first and the read after it");
    assert_eq!((value(&mut one), value(&mut read)), (1, 1));
    assert!(two.try_recv().is_err());
    bench.core.resolve(Seq(2), Ok(()));
    assert_eq!((bench.release(), value(&mut two)), (1, 3));
}

/// Cause: an entity joined a round of confirmations that had not begun yet, and joined it again for a
/// later read; the end of the round was taken for the first time it joined alone. Consequence: the
/// later read waited until another read of the entity came, or its caller gave up. Fix: what counts
/// is the last time.
#[test]
fn a_round_that_was_joined_twice_covers_both_reads() {
    let mut bench = Bench::new();
    bench.core.pipeline().confirm_reads();
    let mut one = bench.get();
    bench.core.pipeline().asked(7);
    let mut two = bench.get();
    bench.core.pipeline().asked(7);
    assert_eq!(bench.release(), 0);
    bench.core.pipeline().confirmed(7, Ok(()));
    assert_eq!((bench.release(), value(&mut one), value(&mut two)), (2, 0, 0));
}

#[test]
fn a_refusal_before_earlier_commits_does_not_take_them_along() {
    let mut bench = Bench::new();
    let (_, mut one) = bench.add(1);
    let (_, mut two) = bench.add(2);
    let mut read = bench.get();
    assert!(!bench.core.pipeline().has_refused());
    bench.core.resolve(Seq(2), Err(full()));
    assert_eq!(bench.release(), 0, "the first is still under way");
    assert!(bench.core.pipeline().failed().is_none());
    assert!(bench.core.pipeline().has_refused(), "the state will never be");
    bench.core.resolve(Seq(1), Ok(()));
    assert_eq!((bench.release(), value(&mut one)), (3, 1));
    let refused = two.try_recv().unwrap().unwrap_err();
    assert!(matches!(refused, AskError::Journal(JournalError::DiskFull { .. })), "{refused}");
    let aborted = read.try_recv().unwrap().unwrap_err();
    assert!(matches!(aborted, AskError::Aborted { effect: TookEffect::None, .. }), "{aborted}");
    assert!(bench.core.pipeline().failed().is_some());
    assert!(!bench.core.has_room(&bench.rules.settings), "no command is handled any more");
}

/// Cause: what was certainly not carried out, behind a write that a deposed leader had under way, was
/// refused as aborted. Consequence: callers heard an error, and nobody tried again. Fix: it is refused as by a
/// node that cannot serve the shard for now.
#[test]
fn what_has_no_effect_behind_a_lost_leadership_may_be_tried_again() {
    let mut bench = Bench::new();
    let (_, mut one) = bench.add(1);
    let (_, mut two) = bench.add(2);
    let mut read = bench.get();
    let shard = ShardId(0);
    let reason = "planted".to_owned();
    bench.core.resolve(Seq(2), Err(JournalError::NotLeader { shard, leader: None }));
    bench.core.resolve(Seq(1), Err(JournalError::OutcomeUnknown { shard, reason }));
    assert_eq!(bench.release(), 3);
    assert_eq!(one.try_recv().unwrap().unwrap_err().effect(), TookEffect::Unknown);
    for answer in [&mut two, &mut read] {
        let error = answer.try_recv().unwrap().unwrap_err();
        assert!(matches!(error, AskError::Unavailable { .. }), "{error}");
    }
}

#[test]
fn a_repeat_of_what_is_lost_under_way_is_of_unknown_effect() {
    let mut bench = Bench::new();
    let options =
        || Options { request_id: Some(RequestId::new("r").unwrap()), ..Options::default() };
    let (Decision::Submit(draft), mut first) = bench.command(Add(1), options()) else {
        panic!("it writes")
    };
    assert!(draft.request.is_some_and(|request| request.id.as_str() == "r"));
    let (Decision::Held, mut repeat) = bench.command(Add(1), options()) else {
        panic!("it is known")
    };
    let lost = JournalError::FailedUnderWay { cause: "planted".into() };
    bench.core.resolve(Seq(1), Err(lost));
    assert_eq!(bench.release(), 2);
    for answer in [&mut first, &mut repeat] {
        assert_eq!(answer.try_recv().unwrap().unwrap_err().effect(), TookEffect::Unknown);
    }
}

#[test]
fn what_may_be_under_way_is_bounded_by_bytes_too() {
    let mut bench = Bench::new();
    let settings = EntitySettings::default().max_in_flight(100).max_in_flight_bytes(2);
    assert!(bench.core.has_room(&settings));
    bench.add(1);
    assert!(bench.core.has_room(&settings), "one byte is under way");
    bench.add(1);
    assert!(!bench.core.has_room(&settings));
    bench.core.resolve(Seq(1), Ok(()));
    assert!(bench.core.has_room(&settings));
}

/// Cause: an entity took in what a command had decided, and then the journal refused it for want of room. Consequence:
/// on a full disk each write ended the incarnation, and reads waited for the next one. Fix: what there is no room for is
/// refused before anything is changed.
#[test]
fn what_there_is_no_room_for_changes_nothing() {
    let mut bench = Bench::new();
    let (draft, mut one) = bench.add(1);
    let bytes = bytes_of(&bench.core.context.entity, None, &draft.events);
    bench.core.short_of(Some(Shortage { bytes: bytes - 1, error: full() }));
    let (Decision::Held, mut refused) = bench.command(Add(2), Options::default()) else {
        panic!("there is no room")
    };
    let mut read = bench.get();
    bench.core.resolve(Seq(1), Ok(()));
    assert_eq!((bench.release(), value(&mut one), value(&mut read)), (3, 1, 1));
    let refused = refused.try_recv().unwrap().unwrap_err();
    assert!(matches!(refused, AskError::Journal(JournalError::DiskFull { .. })), "{refused}");
    bench.core.short_of(Some(Shortage { bytes, error: full() }));
    assert_eq!(bench.add(2).0.expected, Seq(1), "there is as much room as it takes");
}

/// Cause: the answer to a delivery is kept in an event, which was measured after the state was changed. Consequence:
/// one that is too large ended the incarnation with each try, until the delivery was given up. Fix: it is given, and
/// not kept.
#[test]
fn an_answer_to_a_delivery_that_does_not_fit_is_not_kept() {
    let mut bench = Bench::new();
    let from = EntityId::new("sum", "two").unwrap();
    let origin = |number| Origin::Delivery {
        from: from.clone(),
        number,
        since: Timestamp(1),
        wants_reply: true,
    };
    let options = |number| Options { origin: Some(Box::new(origin(number))), ..Options::default() };
    let (Decision::Submit(draft), _) = bench.command(Add(1), options(1)) else {
        panic!("it writes")
    };
    let judge = |bench: &Bench, number| {
        bench.core.meta.judge(&origin(number), Timestamp(7), &bench.rules.settings)
    };
    assert!(matches!(judge(&bench, 1), Judgement::Repeat(Some(_))));
    bench.rules.limits.max_payload_bytes = draft.events[1].payload.len() - 1;
    let (Decision::Submit(draft), mut answer) = bench.command(Add(1), options(2)) else {
        panic!("it writes all the same")
    };
    assert_eq!((draft.expected, draft.last), (Seq(2), Seq(4)));
    assert_eq!(judge(&bench, 2), Judgement::Repeat(None));
    bench.core.resolve(Seq(2), Ok(()));
    bench.core.resolve(Seq(4), Ok(()));
    assert_eq!((bench.release(), value(&mut answer)), (2, 2));
}

/// Cause: the answer to a request is written with its events, and nobody but the journal measured both. Consequence:
/// where they were too much, what was under way behind them was lost as well. Fix: they are measured before.
#[test]
fn a_request_whose_answer_does_not_fit_is_not_submitted() {
    let mut bench = Bench::new();
    let (draft, mut before) = bench.add(1);
    bench.rules.limits.max_batch_bytes = bytes_of(&bench.core.context.entity, None, &draft.events);
    let options = Options { request_id: Some(RequestId::new("r").unwrap()), ..Options::default() };
    let (Decision::Crashed(_, reason), _) = bench.command(Add(1), options) else {
        panic!("with its answer it is too much")
    };
    assert!(reason.contains("batch"), "{reason}");
    bench.core.resolve(Seq(1), Ok(()));
    assert_eq!((bench.release(), value(&mut before)), (1, 1));
}

#[test]
fn an_apply_that_panics_ends_the_incarnation() {
    let mut bench = Bench::new();
    let (decision, _) = bench.command(Add(13), Options::default());
    let Decision::Crashed(_, reason) = decision else { panic!("it panics") };
    assert!(reason.contains("unlucky"), "{reason}");
}

#[test]
fn a_snapshot_has_the_state_of_its_moment() {
    let mut bench = Bench::new();
    bench.rules.settings = EntitySettings::default().snapshot_every(2);
    for by in 1..=3 {
        bench.add(by);
    }
    for seq in 1..=3 {
        bench.core.resolve(Seq(seq), Ok(()));
    }
    let mut images = Vec::new();
    while let Some(Released { held, .. }) = bench.core.release() {
        images.push(held.snapshot);
    }
    let Some(image) = &images[1] else { panic!("after the second event") };
    assert!(images[0].is_none() && images[2].is_none());
    let (state, _, _) = image::decode(&Sum, &bench.rules.settings, 1, image).unwrap();
    assert_eq!(state, 3, "without the third event, which was handled before this was committed");
}

#[test]
fn an_image_is_decoded_whole_or_not_at_all() {
    let settings = EntitySettings::default();
    let mut window = Window::default();
    let answered = Answered {
        id: RequestId::new("r").unwrap(),
        seq: Seq(5),
        at: Timestamp(7),
        reply: Bytes::from_static(b"reply"),
    };
    window.insert(answered.clone(), &settings);
    let image = image::encode(&300u64, &window, &Meta::default()).unwrap();
    let (state, kept, _) = image::decode(&Sum, &settings, 1, &image).unwrap();
    assert_eq!((state, kept.iter().collect::<Vec<_>>()), (300, vec![&answered]));
    for cut in 0..image.len() {
        assert!(image::decode(&Sum, &settings, 1, &image[..cut]).is_err(), "cut at {cut}");
    }
    let longer = [&image[..], &[0]].concat();
    assert!(image::decode(&Sum, &settings, 1, &longer).is_err());
    assert!(image::decode(&Sum, &settings, 2, &image).is_err(), "of a newer release");
    let (state, ..) = image::decode(&Sum, &settings.state_version(3), 2, &image).unwrap();
    assert_eq!(state, 0, "upgraded");
}

/// On users' disks: never change the expectation.
#[test]
fn an_image_is_golden() {
    let settings = EntitySettings::default();
    let mut window = Window::default();
    let (id, reply) = (RequestId::new("r").unwrap(), Bytes::from_static(&[9]));
    window.insert(Answered { id, seq: Seq(5), at: Timestamp(7), reply }, &settings);
    let image = image::encode(&300u64, &window, &Meta::default()).unwrap();
    assert_eq!(&image[..], [1, 1, 1, b'r', 5, 7, 1, 9, 0xac, 0x02]);
}

/// Cause: a handler saw the request id of a command and nothing else that names it. Consequence: calls to
/// other systems for deliveries and reminders had no key that told repeats. Fix: what tells them apart here
/// does so there.
#[test]
fn a_command_has_one_name_for_other_systems_in_each_try() {
    let key = |origin: Option<Origin>, request: Option<&str>| {
        let mut bench = Bench::new();
        let request_id = request.map(|id| RequestId::new(id).unwrap());
        let options = Options { request_id, origin: origin.map(Box::new), ..Options::default() };
        drop(bench.command(Add(1), options));
        let key = bench.core.context.idempotency_key();
        bench.add(1);
        assert_eq!(bench.core.context.idempotency_key(), None, "the next one has none");
        key
    };
    let (from, since) = (EntityId::new("sum", "two").unwrap(), Timestamp(7));
    let delivery = Origin::Delivery { from, number: 3, since, wants_reply: false };
    for _ in 0..2 {
        let key = key(Some(delivery.clone()), None);
        assert_eq!(key.as_deref(), Some("delivery 3 of sum/two"));
    }
    assert_eq!(key(None, Some("r")).as_deref(), Some("r"));
    let mut context = Bench::new().core.context.clone();
    context.origin = Some(Box::new(Origin::Reminder { id: 2, given_up: None }));
    assert_eq!(context.idempotency_key().as_deref(), Some("reminder 2 of sum/one"));
}
