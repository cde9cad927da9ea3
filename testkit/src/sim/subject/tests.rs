//! Tests of the messages for replies that are inconsistent with a journal, using journals of a few
//! events.

use std::time::Duration;

use duractor::{Context, Effect, EntitySettings};
use duractor_journal::{NewEvent, Position, Request, Term, Timestamp};

use super::*;

#[derive(Event)]
struct Noted {
    page: u64,
}

#[derive(Command)]
#[command(reply = ())]
struct Remember;

#[derive(Command)]
#[command(reply = Vec<u64>)]
struct Pages;

struct Desk;

impl EventSourced for Desk {
    const KIND: &'static str = "desk";
    type State = u64;
    type Event = Noted;
    type Commands = (Remember, Pages);

    fn apply(page: &mut u64, event: &Noted) {
        *page = event.page;
    }
}

impl Handle<Remember> for Desk {
    fn handle(&self, _: &u64, _: Remember, _: &Context) -> Effect<Self, ()> {
        Effect::nothing().remind_after("later", Duration::from_secs(1), Remember).no_reply()
    }
}

impl Handle<Pages> for Desk {
    fn handle(&self, _: &u64, _: Pages, _: &Context) -> Effect<Self, Vec<u64>> {
        Effect::reply(vec![1, 2])
    }
}

fn id() -> EntityId {
    EntityId::new(Desk::KIND, "one").expect("the entity id is valid")
}

/// Returns an event written for a request.
fn record(seq: u64, at: u64, request: &str) -> EventRecord {
    let event = Noted { page: seq };
    let (schema, payload) = (event.schema(), event.encode().expect("it encodes"));
    let id = RequestId::new(request).expect("the request id is valid");
    EventRecord {
        entity: self::id(),
        seq: Seq(seq),
        position: Position::new(seq, 0),
        epoch: Term(1),
        timestamp: Timestamp(at),
        request: Some(Request { id, reply: Bytes::new() }),
        event: NewEvent::new(schema.name, schema.version, payload),
    }
}

/// Returns the violation reported if the first command, `sim-0`, got `reply` and the entity has
/// this journal.
fn wrong<C: Command>(
    command: C,
    reply: C::Reply,
    journal: &[EventRecord],
    settings: &EntitySettings,
) -> Option<String>
where
    Desk: Handle<C>,
{
    let of = TypedSubject::<Desk> { id: id(), version: 0, commands: Mutex::default() };
    let (number, _) = of.begin::<C>(1, command.encode().expect("it encodes"));
    let reply = testing::encode_reply::<C>(&reply).expect("it encodes");
    of.end(number, CommandOutcome::Replied { at: 2, reply, again: false });
    let mut commands = of.commands.lock();
    commands[0].seen.push((Seq::ZERO, Timestamp(7)));
    let book = JournalModel::<Desk>::read(journal, settings).expect("it decodes");
    let checked = book.check(&Desk, &[&commands[0]], &book.states[journal.len()]);
    checked.err().map(|wrong| wrong.what)
}

/// The check covers acknowledged reminders and deliveries, not only an entity's own events.
#[test]
fn lost_reminder_is_detected() {
    let what = wrong(Remember, (), &[], &EntitySettings::default()).expect("the loss is detected");
    assert!(what.contains("its events are missing from the journal"), "{what}");
}

#[test]
fn reply_in_different_order_is_explained() {
    let settings = EntitySettings::default();
    assert_eq!(wrong(Pages, vec![1, 2], &[], &settings), None);
    let what = wrong(Pages, vec![2, 1], &[], &settings).expect("the order differs");
    assert!(what.contains("replied [2, 1], decided [1, 2]\nThe elements are the same"), "{what}");
}

/// A retry beyond the deduplication window is not a violation.
#[test]
fn evicted_request_may_appear_twice() {
    let journal = |at| [record(1, 100, "sim-0"), record(2, 105, "r"), record(3, at, "sim-0")];
    let is_wrong = |at, count| {
        let settings = EntitySettings::default().dedup_age(Duration::from_millis(10));
        wrong(Remember, (), &journal(at), &settings.dedup_count(count)).is_some()
    };
    assert!(is_wrong(110, 2));
    assert!(!is_wrong(111, 2), "it was evicted by age");
    assert!(is_wrong(110, 1), "other requests do not evict it");
    assert!(is_wrong(110, 0), "without deduplication it is never resent");
}
