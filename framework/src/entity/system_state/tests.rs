use super::waits::Sender;
use super::*;
use crate::golden;

fn id(key: &str) -> EntityId {
    EntityId::new("k", key).unwrap()
}

fn call() -> Call {
    Call { command: "C".into(), version: 2, payload: Bytes::from_static(b"p") }
}

fn stored() -> StoredEvent {
    let (name, tags) = ("e".to_owned(), vec!["eu".to_owned()]);
    StoredEvent { name, schema_version: 2, tags, payload: Bytes::from_static(b"p") }
}

fn held() -> Preparation {
    Preparation {
        number: 7,
        id: "t".into(),
        attempt: 300,
        patience_ms: 5,
        events: vec![stored()],
        reply: Bytes::from_static(b"r"),
    }
}

fn waiter(sender: Sender) -> Waiter {
    let (command, digest) = ("W".into(), Some("d".into()));
    let metadata = [("k".into(), "v".into())].into();
    Waiter { command, is_exclusive: true, sender: Some(sender), digest, metadata }
}

fn wait() -> Wait {
    let sender = Sender::Request(crate::RequestId::new("r").unwrap());
    Wait { waiter: waiter(sender), command: Some(call()) }
}

fn outcome() -> KeptOutcome {
    KeptOutcome { command: call(), given_up: Some("r".into()) }
}

fn place() -> Place {
    Place { key: Some(crate::entity::call_options::Key::Shared(5)), priority: Some(-2) }
}

fn settings() -> EntitySettings {
    EntitySettings::default()
}

fn deliver(number: u64, to: &str) -> Reserved {
    Reserved::Deliver { number, to: id(to), call: call(), then: None }
}

fn reminder(id: u64, due: u64, every_ms: u64) -> Reserved {
    Reserved::Remind { name: "n".into(), id, due: Timestamp(due), every_ms, call: call() }
}

fn prepared() -> Reserved {
    let Preparation { number, id, attempt, patience_ms, events, reply } = held();
    Reserved::Prepared { number, id, attempt, patience_ms, events, reply }
}

fn send(to: &str) -> SystemRequest {
    SystemRequest::Deliver { to: id(to), call: call(), then: None }
}

fn remind(name: &str) -> SystemRequest {
    SystemRequest::Remind { name: name.into(), when: When::After(5), every_ms: 0, call: call() }
}

fn classify(meta: &SystemState, from: &str, number: u64, since: u64) -> DedupResult {
    let since = Timestamp(since);
    meta.classify(&Origin::Delivery { from: id(from), number, since, wants_reply: false })
}

#[test]
fn event_encodings_are_stable() {
    let then = Some(Then { command: "T".into(), version: 1 });
    let deliver = Reserved::Deliver { number: 7, to: id("1"), call: call(), then };
    let undelivered = Reserved::Undelivered { number: 7, reason: "r".into() };
    let received = Reserved::Received { from: id("1").into(), number: 7, reply: Some("r".into()) };
    let cancelled = Reserved::ReminderCancelled { name: "n".into() };
    let called = Reserved::Called { number: 7, key: [1; 16], input: call() };
    let attempt = FailedAttempt { revision: 8, error: "e".into(), retry_at: Timestamp(300) };
    let failed =
        |is_delayed| Reserved::CallFailed { number: 7, attempt: attempt.clone(), is_delayed };
    let stop = Some(Stop::ByOperator("r".into()));
    let changed = Reserved::CallChanged { number: 7, revision: 8, stop };
    let sender = Sender::Request(crate::RequestId::new("r").unwrap());
    let awaited = Reserved::CallAwaited { number: 7, waiter: waiter(sender) };
    let second = std::time::Duration::from_secs(1);
    let options = CallOptions::default().timeout(second).backoff(second, 2 * second);
    let configured = Reserved::CallConfigured { number: 7, options: options.max_attempts(3) };
    let checkpointed = Reserved::CallCheckpointed { number: 7, value: "1".into() };
    let all = Reserved::CallsCancelled { numbers: vec![5, 7], after: 8 };
    let stop = Some(Stop::Answered("r".into()));
    let answered = Reserved::CallChanged { number: 7, revision: 8, stop };
    let waiting = Reserved::Waiting { awaited: Awaited::Ask(7), wait: wait() };
    let kept = Reserved::OutcomeKept { number: 7, outcome: outcome() };
    let placed = Reserved::CallPlaced { number: 7, place: place() };
    golden::<Reserved>(&[
        (&[waiting], "duractor.waiting", 1, "01070157010100017201016401016b0176010143020170"),
        (&[kept], "duractor.outcome-kept", 1, "070143020170010172"),
        (&[placed], "duractor.call-placed", 1, "0701010501fe"),
        (&[configured], "duractor.call-configured", 1, "070101000001010002000103"),
        (&[checkpointed], "duractor.call-checkpointed", 1, "070131"),
        (&[all], "duractor.calls-cancelled", 1, "08020507"),
        (&[answered], "duractor.call-changed", 1, "070801020172"),
        (&[called], "duractor.call", 1, "01430201700101010101010101010101010101010107"),
        (&[failed(false)], "duractor.call-failed", 1, "080165ac0207"),
        (&[failed(true)], "duractor.call-failed", 2, "080165ac020107"),
        (&[changed], "duractor.call-changed", 1, "070801010172"),
        (&[Reserved::CallEnded { number: 7 }], "duractor.call-ended", 1, "07"),
        (&[awaited], "duractor.call-awaited", 1, "070157010100017201016401016b0176"),
        (&[Reserved::Deleted { settled: true }], "duractor.deleted", 1, "01"),
        (&[Reserved::StillDeleted {}], "duractor.still-deleted", 1, ""),
        (&[Reserved::Answered {}], "duractor.answered", 1, ""),
        (&[Reserved::Absent {}], "duractor.absent", 1, ""),
        (&[deliver], "duractor.deliver", 1, "01430201700701015401016b0131"),
        (&[Reserved::Delivered { number: 7 }], "duractor.delivered", 1, "07"),
        (&[undelivered], "duractor.undelivered", 1, "070172"),
        (&[received], "duractor.received", 1, "016b013107010172"),
        (&[reminder(7, 300, 5)], "duractor.remind", 1, "0143020170ac020507016e"),
        (&[cancelled], "duractor.reminder-cancelled", 1, "016e"),
        (&[Reserved::Reminded { id: 7, given_up: None }], "duractor.reminded", 1, "0007"),
        (&[prepared()], "duractor.prepared", 1, "ac0201016502010265750170017407050172"),
        (&[Reserved::Decided { number: 7, committed: true }], "duractor.decided", 1, "0107"),
    ]);
}

#[test]
fn section_encodings_are_stable() {
    let pending = || Pending { to: id("1"), call: call(), then: None, since: Timestamp(3) };
    let letters = vec![DeadLetter { number: 8, pending: pending(), reason: "r".into() }];
    let outbox = Section::Outbox { last: 9, pending: vec![(7, pending())], dead: 1, letters };
    let last = LastDelivery { number: 7, at: Timestamp(3), reply: None };
    let inbox = Section::Inbox { senders: vec![(id("1").into(), last)], forgotten: Timestamp(4) };
    let reminder = Reminder { id: 7, due: Timestamp(300), every_ms: 0, call: call() };
    let reminders = Section::Reminders { last: 9, reminders: vec![("n".into(), reminder)] };
    let prepared = Section::Prepared { last: 7, held: Some(held()) };
    let mut clock = Clock::default();
    clock.advance(clock.next(Default::default(), Timestamp(9)));
    let mut activities = Activities::default();
    activities.add(7, [1; 16], call(), Timestamp(3));
    activities.change(7, 8, Some(Stop::Cancelled));
    let attempt = FailedAttempt { revision: 8, error: "e".into(), retry_at: Timestamp(300) };
    activities.failed(7, attempt);
    let calls = "0801070101010101010101010101010101010101430201700308ac0201010165010001";
    let waiters = vec![(7, waiter(Sender::Delivery { from: id("1"), number: 8 }))];
    let mut traced = SystemState::default();
    let entries = |value: &str| [("k".into(), value.into())].into();
    traced.inherit(&deliver(7, "1"), &entries("d"));
    traced.inherit(&Reserved::Called { number: 8, key: [1; 16], input: call() }, &entries("c"));
    traced.inherit(&self::prepared(), &entries("p"));
    traced.set_shared_metadata(entries("s"));
    let metadata = "010701016b0164010801016b016301016b017001016b0173";
    let details = vec![(7, Details { checkpoint: Some("1".into()), ..Details::default() })];
    let imported = Imported { import: 1, delivery: 2, reminder: 3, call: 4 };
    let waits = Section::Waits { waits: vec![(Awaited::Call(7), wait())] };
    golden::<Section>(&[
        (&[waits], "waits", 1, "0100070157010100017201016401016b0176010143020170"),
        (
            &[Section::Outcomes { outcomes: vec![(7, outcome())] }],
            "outcomes",
            1,
            "01070143020170010172",
        ),
        (&[Section::CallPlaces { places: vec![(7, place())] }], "call-places", 1, "010701010501fe"),
        (&[Section::DelayedCalls { numbers: vec![7] }], "delayed-calls", 1, "0107"),
        (&[Section::Imported { imported }], "imported", 1, "01020304"),
        (&[Section::CallDetails { details }], "call-details", 1, "010700000000010131"),
        (&[traced.metadata_section().unwrap()], "metadata", 1, metadata),
        (&[Section::Waiters { waiters }], "waiters", 1, "01070157010101016b01310801016401016b0176"),
        (&[activities.section()], "activities", 1, calls),
        (&[Section::Sites { clock }], "sites", 1, "0100010900"),
        (&[Section::Deletion { at: Seq(7), marked: Seq(300) }], "deletion", 1, "07ac02"),
        (&[outbox], "outbox", 1, "01090108016b01310143020170000301720107016b013101430201700003"),
        (&[inbox], "inbox", 1, "0401016b0131070300"),
        (&[reminders], "reminders", 1, "0901016e07ac02000143020170"),
        (&[prepared], "prepared", 1, "01070174ac020501016502010265750170017207"),
    ]);
}

fn full() -> SystemState {
    let mut meta = SystemState::default();
    let events = [
        deliver(1, "a"),
        deliver(2, "b"),
        deliver(3, "a"),
        Reserved::Delivered { number: 2 },
        Reserved::Undelivered { number: 1, reason: "no".into() },
        Reserved::Received { from: id("s").into(), number: 5, reply: None },
        reminder(1, 50, 0),
    ];
    for event in events {
        meta.apply(event, Timestamp(10), &settings());
    }
    meta
}

#[test]
fn system_state_round_trips_through_snapshot() {
    let meta = full();
    let packed = meta.pack().unwrap();
    let back = SystemState::unpack(packed.clone()).unwrap();
    assert_eq!(format!("{back:?}"), format!("{meta:?}"));
    let newer = (String::from("from-the-future"), 1, Bytes::new());
    assert!(
        SystemState::unpack([packed, vec![newer]].concat()).is_err(),
        "unknown sections are never skipped"
    );
}

#[test]
fn deliveries_are_due_before_reminders() {
    let mut meta = full();
    assert_eq!(meta.due(), Some(Timestamp(0)));
    meta.apply(Reserved::Delivered { number: 3 }, Timestamp(11), &settings());
    assert_eq!(meta.due(), Some(Timestamp(50)));
    assert_eq!(meta.outbox().unwrap().dead(), 1);
    meta.apply(Reserved::Reminded { id: 1, given_up: None }, Timestamp(51), &settings());
    assert_eq!(meta.due(), None);
}

#[test]
fn recurring_reminder_skips_missed_occurrences() {
    let mut meta = SystemState::default();
    meta.apply(reminder(1, 100, 10), Timestamp(0), &settings());
    meta.apply(Reserved::Reminded { id: 1, given_up: None }, Timestamp(135), &settings());
    assert_eq!(meta.due(), Some(Timestamp(140)));
    // The second occurrence has a new id, so a duplicate of the first does not trigger it.
    let old = meta.classify(&Origin::Reminder { id: 1, given_up: None });
    assert_eq!(old, DedupResult::Repeat(None));
    assert_eq!(meta.classify(&Origin::Reminder { id: 2, given_up: None }), DedupResult::New);
}

#[test]
fn duplicate_delivery_is_detected() {
    let meta = full();
    let judge = |from, number| classify(&meta, from, number, 9);
    assert_eq!(
        [judge("s", 4), judge("s", 5)],
        [DedupResult::Repeat(None), DedupResult::Repeat(None)]
    );
    assert_eq!([judge("s", 6), judge("t", 1)], [DedupResult::New, DedupResult::New]);
}

/// After a sender is evicted, a delivery that it may already have sent is rejected instead of
/// executed again.
#[test]
fn old_delivery_from_evicted_sender_is_rejected() {
    let minutes = |n: u64| n * 60 * 1000;
    let settings = settings().senders(1);
    let number = |decided: u64| outbox::floor(Timestamp(decided)) + 1;
    let receive = |meta: &mut SystemState, from: &str, decided: u64, at: u64| {
        let received =
            Reserved::Received { from: id(from).into(), number: number(decided), reply: None };
        meta.apply(received, Timestamp(at), &settings);
    };
    let judge = |meta: &SystemState, from, decided| classify(meta, from, number(decided), decided);
    let (at, later, last) = (minutes(6000), minutes(6121), minutes(6242));
    let mut meta = SystemState::default();
    receive(&mut meta, "a", at, at);
    receive(&mut meta, "b", at + 1, at + minutes(119));
    assert_eq!(judge(&meta, "a", at), DedupResult::Repeat(None), "it is too early to evict it");
    receive(&mut meta, "c", at + 1, later);
    assert_eq!(judge(&meta, "a", at), DedupResult::TooLate);
    assert_eq!(judge(&meta, "a", at + 1), DedupResult::New);
    // A sender whose clock was far ahead does not make other deliveries look too old.
    let mut meta = SystemState::default();
    receive(&mut meta, "a", at + minutes(6000), at);
    receive(&mut meta, "b", later, later);
    assert_eq!(judge(&meta, "c", last), DedupResult::New);
}

#[test]
fn outbox_and_reminder_limits_are_enforced() {
    let settings = settings().outbox(1).reminders(1);
    let meta = SystemState::default();
    let grant = |requests| meta.grant(requests, Timestamp(0), Some(&settings)).map_err(|_| ());
    assert_eq!(grant(vec![send("a")]), Ok(vec![deliver(1, "a")]));
    assert!(grant(vec![send("a"), send("a")]).is_err());
    assert!(grant(vec![remind("a"), remind("b")]).is_err());
    let cancel = || SystemRequest::CancelReminder { name: "a".into() };
    assert_eq!(grant(vec![cancel()]), Ok(vec![]), "there is nothing to cancel");
    let moved = grant(vec![remind("a"), cancel(), remind("b")]).unwrap();
    assert_eq!(moved.len(), 3);
}

#[test]
fn limits_apply_only_to_what_a_caller_adds() {
    let settings = settings().outbox(1).reminders(0);
    let meta = full();
    let caller = |requests| meta.grant(requests, Timestamp(0), Some(&settings));
    assert!(matches!(caller(vec![send("b")]), Err(Denied::OutboxFull(1))));
    assert!(matches!(caller(vec![send("b"), send("b")]), Err(Denied::Limit(_, 1))));
    assert!(matches!(caller(vec![remind("new")]), Err(Denied::Limit(_, 0))));
    assert!(caller(vec![remind("n")]).is_ok(), "a reminder may be replaced");
    let accepted = meta.grant(vec![send("b"), send("b"), remind("new")], Timestamp(0), None);
    assert_eq!(accepted.unwrap().len(), 3);
}

/// Receivers must not treat the deliveries of an entity that lost its stream as duplicates.
#[test]
fn recreated_entity_does_not_reuse_numbers() {
    let given = |count: usize, at: u64| {
        let requests = (0..count).flat_map(|_| [send("r"), remind("n")]).collect();
        let mut meta = SystemState::default();
        let Ok(events) = meta.grant(requests, Timestamp(at), None) else { panic!() };
        events.into_iter().for_each(|event| meta.apply(event, Timestamp(at), &settings()));
        meta.assigned_numbers()
    };
    let (before, recreated) = (given(412, 1_000), given(1, 2_000));
    assert!(recreated.reminder > before.reminder);
    let mut receiver = SystemState::default();
    let received =
        Reserved::Received { from: id("s").into(), number: before.delivery, reply: None };
    receiver.apply(received, Timestamp(1_000), &settings());
    assert_eq!(classify(&receiver, "s", recreated.delivery, 2_000), DedupResult::New);
}

#[test]
fn preparation_persists_until_decided() {
    let mut meta = full();
    meta.apply(prepared(), Timestamp(3), &settings());
    let back = SystemState::unpack(meta.pack().unwrap()).unwrap();
    assert_eq!(back.held(), Some(&held()));
    meta.apply(Reserved::Decided { number: 6, committed: true }, Timestamp(4), &settings());
    assert!(meta.held().is_some(), "a different preparation was decided");
    meta.apply(Reserved::Decided { number: 7, committed: true }, Timestamp(4), &settings());
    assert_eq!((meta.held(), meta.last_held()), (None, 7));
    let back = SystemState::unpack(meta.pack().unwrap()).unwrap();
    assert_eq!((back.held(), back.last_held()), (None, 7), "numbers are never reused");
}
