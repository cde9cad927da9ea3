//! Tests of the entity test kit on a small, realistic entity: an account with limits.

use duractor::{RequestId, entities::SideEffectContext};
use duractor_journal::JournalError;
use duractor_testkit::{
    entity::Fail,
    recorded::{record, replay},
};
use tracing_subscriber::filter::LevelFilter;

use crate::common::*;

#[derive(Event, Debug, PartialEq)]
#[event(retired(name = "PaidIn", 1 = DepositedV1))]
#[event(retired(name = "Viewed", 1 = Viewed))]
enum Moved {
    #[event(version = 2, upcast(1 = DepositedV1))]
    Deposited {
        cents: u64,
    },
    Withdrawn {
        cents: u64,
    },
    LimitSet {
        cents: u64,
    },
}

/// Version 1 stored whole euros.
#[derive(Payload)]
struct DepositedV1 {
    euros: u32,
}

impl Upcast for DepositedV1 {
    type Next = Moved;
    fn upcast(self) -> impl IntoIterator<Item = Moved> {
        [Moved::Deposited { cents: u64::from(self.euros) * 100 }]
    }
}

#[derive(Payload)]
struct Viewed {}

impl Upcast for Viewed {
    type Next = Moved;
    fn upcast(self) -> impl IntoIterator<Item = Moved> {
        []
    }
}

#[derive(Default, Debug, PartialEq, Serialize, Deserialize)]
struct Balance {
    cents: u64,
    /// Maximum amount of one withdrawal, if any.
    limit: Option<u64>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Rejected {
    OverLimit { limit: u64 },
    NotEnough { cents: u64 },
}

commands! {
    struct Withdraw { cents: u64 } -> Result<u64, Rejected>;
    struct SetLimit { cents: u64 } -> ();
    struct Get -> u64;
    /// Replies once the account has money.
    struct WhenFunded -> u64;
    struct DepositLater { cents: u64, after_s: u64 } -> ();
    struct Transfer { to: String, cents: u64 } -> Result<(), Rejected>;
    struct Leave -> ();
    struct Panic -> ();
}

#[derive(Default)]
struct Account {
    settings: EntitySettings,
}

impl EventSourced for Account {
    const KIND: &'static str = "account";
    type State = Balance;
    type Event = Moved;
    type Commands =
        (Deposit, Withdraw, SetLimit, Get, WhenFunded, DepositLater, Transfer, Leave, Panic);

    fn apply(state: &mut Balance, event: &Moved) {
        match event {
            Moved::Deposited { cents } => state.cents += cents,
            Moved::Withdrawn { cents } => state.cents -= cents,
            Moved::LimitSet { cents } => state.limit = Some(*cents),
        }
    }

    fn settings(&self) -> EntitySettings {
        self.settings.clone()
    }

    fn tags(&self, event: &Moved) -> Vec<String> {
        vec![event.schema().name.to_lowercase()]
    }
}

fn check(state: &Balance, cents: u64) -> Result<(), Rejected> {
    match state.limit {
        Some(limit) if cents > limit => Err(Rejected::OverLimit { limit }),
        _ if cents > state.cents => Err(Rejected::NotEnough { cents: state.cents }),
        _ => Ok(()),
    }
}

handler!(Account, Deposit, |_, deposit, _| {
    let Deposit { cents } = deposit;
    Self::persist(Moved::Deposited { cents }).reply(|state| state.cents).unstash()
});

handler!(Account, Withdraw, |state, Withdraw { cents }, _| {
    match check(state, cents) {
        Ok(()) => Self::persist(Moved::Withdrawn { cents }).reply(|state| Ok(state.cents)),
        Err(rejected) => Effect::reply(Err(rejected)),
    }
});

handler!(Account, SetLimit, |_, set, _| {
    Self::persist(Moved::LimitSet { cents: set.cents }).no_reply()
});

handler!(Account, Get, |state, _, _| Effect::reply(state.cents));

handler!(Account, WhenFunded, |state, when, _| {
    if state.cents > 0 { Effect::reply(state.cents) } else { Effect::stash(when) }
});

handler!(Account, DepositLater, |_, later, _| {
    let DepositLater { cents, after_s } = later;
    let after = secs(after_s);
    Effect::nothing().timer("deposit", after, Deposit { cents }).no_reply()
});

handler!(Account, Transfer, |state, Transfer { to, cents }, _| {
    match check(state, cents) {
        Ok(()) => Self::persist(Moved::Withdrawn { cents })
            .send::<Account, _>(to, Deposit { cents })
            .reply_with(Ok(())),
        Err(rejected) => Effect::reply(Err(rejected)),
    }
});

handler!(Account, Leave, |_, _, _| Effect::nothing().passivate().no_reply());
handler!(Account, Panic, |_, _, _| panic!("deliberate panic"));

fn kit() -> EntityTestKit<Account> {
    EntityTestKit::new(Account::default())
}

/// Returns a kit whose account has 5 cents.
fn funded_kit() -> EntityTestKit<Account> {
    let mut kit = kit();
    kit.run(Deposit { cents: 5 });
    kit
}

fn kit_with(settings: EntitySettings) -> EntityTestKit<Account> {
    EntityTestKit::new(Account { settings })
}

fn request(id: &str) -> RequestId {
    RequestId::new(id).expect("a request id")
}

#[test]
fn command_returns_events_states_and_reply() {
    let mut kit = kit();
    let ran = kit.run(Deposit { cents: 500 });
    assert_eq!(ran.events(), [Moved::Deposited { cents: 500 }]);
    assert_eq!(ran.state_before(), &Balance::default());
    assert_eq!(ran.state(), &Balance { cents: 500, limit: None });
    assert_eq!(ran.reply(), &500);
    assert_eq!((ran.revision(), ran.is_active()), (Seq(1), true));
    let record = &ran.records()[0];
    assert_eq!((&*record.event.name, record.event.schema_version), ("Deposited", 2));
    assert_eq!((record.seq, &*record.event.tags), (Seq(1), &["deposited".to_owned()][..]));

    let ran = kit.run(Withdraw { cents: 600 });
    assert_eq!(ran.reply(), &Err(Rejected::NotEnough { cents: 500 }));
    assert_eq!(ran.events(), []);
    assert_eq!(ran.state(), ran.state_before());
    assert_eq!(kit.events(), [Moved::Deposited { cents: 500 }]);
}

#[test]
fn state_survives_restarts_and_crashes() {
    let mut kit = kit();
    kit.run(Deposit { cents: 500 });
    let restarted = kit.restart();
    assert_eq!((restarted.is_active(), restarted.state().cents), (false, 500));
    assert_eq!(kit.run(Get).reply(), &500);
    kit.crash();
    assert_eq!(kit.run(Withdraw { cents: 100 }).reply(), &Ok(400));
    assert_eq!(kit.state().cents, 400);
}

#[test]
fn starts_from_given_events() {
    let given = [Moved::Deposited { cents: 1_000 }, Moved::LimitSet { cents: 300 }];
    let mut kit = EntityTestKit::builder(Account::default()).given_events(given).start();
    let ran = kit.run(Withdraw { cents: 301 });
    assert_eq!(ran.reply(), &Err(Rejected::OverLimit { limit: 300 }));
    assert_eq!(ran.state_before(), &Balance { cents: 1_000, limit: Some(300) });
    assert_eq!(kit.run(Withdraw { cents: 300 }).revision(), Seq(3));
}

#[test]
fn starts_from_snapshot_with_deleted_events() {
    let state = Balance { cents: 7, limit: None };
    let mut kit = EntityTestKit::builder(Account::default())
        .given_snapshot(5_000, &state)
        .given_events([Moved::Deposited { cents: 1 }])
        .start();
    let ran = kit.run(Deposit { cents: 1 });
    assert_eq!((ran.reply(), ran.revision()), (&9, Seq(5_002)));
    kit.crash();
    assert_eq!(kit.run(Get).reply(), &9);
}

#[test]
fn starts_from_data_of_older_release() {
    let mut kit = EntityTestKit::builder(Account::default())
        .given_stored("Deposited", 1, vec![3])
        // The same state: 300 cents, no limit.
        .given_stored_snapshot(1, 1, &[0xac, 0x02, 0])
        .start();
    assert_eq!(kit.events(), [Moved::Deposited { cents: 300 }]);
    assert_eq!(kit.run(Get).reply(), &300);
}

/// Only the events that the entity still writes must decode to themselves.
#[test]
fn starts_from_retired_events() {
    let builder = EntityTestKit::builder(Account::default()).given_stored("Viewed", 1, vec![]);
    let mut kit = builder.given_stored("PaidIn", 1, vec![3]).start();
    assert_eq!(kit.events(), [Moved::Deposited { cents: 300 }]);
    assert_eq!(kit.run(Get).reply(), &300);
}

#[test]
fn event_encoding_is_stable() {
    golden(&[
        (&[Moved::Deposited { cents: 300 }], "Deposited", 2, "ac02"),
        (&[Moved::Deposited { cents: 300 }], "Deposited", 1, "03"),
        (&[Moved::Withdrawn { cents: 1 }], "Withdrawn", 1, "01"),
        (&[Moved::LimitSet { cents: 2 }], "LimitSet", 1, "02"),
        (&[Moved::Deposited { cents: 300 }], "PaidIn", 1, "03"),
        (&[], "Viewed", 1, ""),
    ]);
}

#[test]
fn repeated_request_takes_effect_once() {
    let mut kit = kit();
    for crash in [false, true, false] {
        if crash {
            kit.crash();
        }
        let ran = kit.run_with(Deposit { cents: 5 }, |ask| ask.request_id(request("a")));
        assert_eq!((ran.reply(), ran.state().cents), (&5, 5));
    }
    let first = kit.events();
    assert_eq!(first, [Moved::Deposited { cents: 5 }]);
}

#[test]
fn expected_revision_is_checked() {
    let mut kit = funded_kit();
    let ran = kit.run_with(Deposit { cents: 5 }, |ask| ask.expected_revision(Seq(3)));
    let error = ran.error();
    assert!(
        matches!(error, AskError::RevisionMismatch { expected: Seq(3), actual: Seq(1) }),
        "{error}"
    );
    let ran = kit.run_with(Deposit { cents: 5 }, |ask| ask.expected_revision(Seq(1)));
    assert_eq!(ran.reply(), &10);
}

#[test]
fn stashed_command_replies_in_later_step() {
    let mut kit = kit();
    let waiting = kit.run(WhenFunded);
    assert!(waiting.is_waiting());
    assert!(kit.run(Get).answer().is_some(), "other commands are not blocked");
    assert!(waiting.is_waiting());
    kit.run(Deposit { cents: 3 });
    assert_eq!(waiting.reply(), &3);

    let waiting = kit_with(EntitySettings::default()).run(WhenFunded);
    assert!(waiting.is_waiting());
}

#[test]
fn restart_rejects_stashed_commands() {
    let mut kit = kit();
    let waiting = kit.run(WhenFunded);
    kit.restart();
    assert!(matches!(waiting.error(), AskError::ShuttingDown), "{}", waiting.error());
}

#[test]
fn time_advances_only_on_request() {
    let mut kit = kit();
    let begun = kit.now();
    kit.run(DepositLater { cents: 5, after_s: 3_600 });
    assert_eq!(kit.advance(secs(3_599)).events(), []);
    let passed = kit.advance(secs(1));
    assert_eq!(passed.events(), [Moved::Deposited { cents: 5 }]);
    assert_eq!(passed.state().cents, 5);
    assert!((3_600_000..3_600_100).contains(&(kit.now().0 - begun.0)));

    kit.run(DepositLater { cents: 5, after_s: 60 });
    kit.restart();
    assert_eq!(kit.advance(secs(120)).events(), [], "timers are in memory");
}

#[test]
fn idle_entity_is_passivated() {
    let mut kit = kit_with(EntitySettings::default().idle_timeout(secs(60)));
    kit.run(Deposit { cents: 5 });
    assert!(kit.advance(secs(55)).is_active());
    let passed = kit.advance(secs(10));
    assert!(!passed.is_active());
    assert_eq!(passed.state().cents, 5, "the next recovery produces this state");
    assert!(!kit.is_active(), "inspection does not start the entity");
    assert!(kit.run(Get).is_active());
    let left = kit.run(Leave);
    assert_eq!((left.reply(), left.is_active()), (&(), false));
}

#[test]
fn rejected_events_have_no_effect() {
    let mut kit = funded_kit();
    kit.fail_next(1, Fail::Refused);
    let ran = kit.run(Deposit { cents: 7 });
    assert!(matches!(ran.error(), AskError::Journal(JournalError::DiskFull { .. })));
    assert_eq!(ran.error().commit_status(), CommitStatus::None);
    assert_eq!((ran.events(), ran.state().cents), (&[][..], 5));
    assert_eq!(kit.run(Deposit { cents: 1 }).reply(), &6);

    kit.fail_next(2, Fail::Append(JournalError::Busy { queued_bytes: 9 }));
    for _ in 0..2 {
        assert!(matches!(
            kit.run(Deposit { cents: 7 }).error(),
            AskError::Journal(JournalError::Busy { queued_bytes: 9 })
        ));
    }
    assert_eq!(kit.run(Get).reply(), &6);
}

#[test]
fn lost_write_has_unknown_outcome() {
    for (fail, cents) in [(Fail::Lost, 0), (Fail::LostAck, 7)] {
        let mut kit = kit();
        kit.fail_next(1, fail);
        let retry = |ask: duractor::entities::Ask<Account, Deposit>| ask.request_id(request("a"));
        let ran = kit.run_with(Deposit { cents: 7 }, retry);
        assert_eq!(ran.error().commit_status(), CommitStatus::Unknown);
        assert_eq!(ran.state().cents, cents, "the next recovery produces this state");
        assert!(matches!(kit.run(Get).error(), AskError::NodeFailed { .. }));
        kit.restart();
        let ran = kit.run_with(Deposit { cents: 7 }, retry);
        assert_eq!(ran.reply(), &7, "it takes effect once in both cases");
    }
}

#[test]
fn failed_reads_are_retried() {
    let mut kit = funded_kit();
    kit.crash();
    kit.fail_next(3, Fail::Replay);
    let before = kit.now();
    assert_eq!(kit.run(Get).reply(), &5);
    assert!(kit.now().0 - before.0 > 300, "after three delays");

    let mut kit = EntityTestKit::new(Account::default());
    kit.fail_next(1, Fail::Head);
    assert_eq!(kit.run(Get).reply(), &0);
}

#[test]
fn corruption_quarantines_entity() {
    let mut kit = funded_kit();
    kit.crash();
    kit.fail_next(1, Fail::Corrupt);
    let ran = kit.run(Get);
    assert!(matches!(ran.error(), AskError::Quarantined { .. }), "{}", ran.error());
    assert!(!ran.is_active());

    let mut kit =
        EntityTestKit::builder(Account::default()).given_stored("Unheard", 1, vec![]).start();
    let ran = kit.run(Get);
    assert!(matches!(ran.error(), AskError::Quarantined { .. }), "{}", ran.error());
    assert!(ran.try_state().expect_err("no state").contains("\"Unheard\""));
}

#[test]
fn snapshot_failures_lose_no_data() {
    let mut kit = kit_with(EntitySettings::default().snapshot_every(2).delete_events(true));
    kit.fail_next(1, Fail::SnapshotSave);
    for _ in 0..2 {
        kit.run(Deposit { cents: 1 });
    }
    kit.fail_next(1, Fail::SnapshotLoad);
    kit.crash();
    assert_eq!(kit.run(Get).reply(), &2, "no snapshot was saved, no event deleted");
    for n in 3..=6 {
        let events = kit.run(Deposit { cents: 1 }).events().len();
        assert_eq!(events, 1, "events are reported even if deleted");
        assert_eq!(kit.state().cents, n);
    }
    kit.crash();
    assert_eq!(kit.run(Get).reply(), &6);
    assert_eq!(kit.events().len(), 6);
}

#[test]
fn panic_returns_error_and_entity_recovers() {
    let mut kit = funded_kit();
    let ran = kit.run(Panic);
    assert!(matches!(ran.error(), AskError::Crashed { .. }), "{}", ran.error());
    assert_eq!(ran.state().cents, 5);
    assert_eq!(kit.run(Get).reply(), &5);
}

#[test]
fn messages_to_other_entities_arrive_after_commit() {
    let mut kit = funded_kit();
    kit.run(Transfer { to: "savings".into(), cents: 2 }).reply().as_ref().expect("enough");
    assert_eq!(kit.events_of::<Account>("savings"), [Moved::Deposited { cents: 2 }]);
    assert_eq!(kit.state_of::<Account>("savings").cents, 2);

    let back = Transfer { to: "test".into(), cents: 1 };
    let ran = kit.run_on::<Account, _>("savings", back);
    let expected = [Moved::Deposited { cents: 1 }];
    assert_eq!(ran.events(), expected, "these are the events of the entity under test");
    assert_eq!(ran.state().cents, 4);

    kit.fail_next(1, Fail::Refused);
    assert!(kit.run(Transfer { to: "savings".into(), cents: 2 }).answer().is_some());
    assert_eq!(kit.state_of::<Account>("savings").cents, 1, "nothing was committed, nothing sent");
}

#[test]
fn recover_each_time_runs_handlers_on_recovered_state() {
    let builder = EntityTestKit::builder(Account::default()).recover_each_time();
    let mut kit = builder.compare_states().key("other").seed(3).start();
    for n in 1..=5 {
        assert_eq!(kit.run(Deposit { cents: 1 }).reply(), &n);
    }
}

/// Calls an external system one second after replying.
struct Caller {
    calls: Arc<AtomicU64>,
}

impl EventSourced for Caller {
    const KIND: &'static str = "caller";
    type State = u64;
    type Event = Moved;
    type Commands = (Leave, Panic);

    fn apply(_: &mut u64, _: &Moved) {}
}

impl Handle<Leave> for Caller {
    fn handle(&self, _: &u64, _: Leave, _: &Context) -> Effect<Self, ()> {
        let calls = self.calls.clone();
        Effect::nothing()
            .then(async move |_: SideEffectContext| {
                tokio::time::sleep(secs(1)).await;
                calls.fetch_add(1, Ordering::Relaxed);
                Ok(())
            })
            .no_reply()
    }
}

// The external system rejects the call.
handler!(Caller, Panic, |_, _, _| {
    Effect::nothing()
        .then(async move |_: SideEffectContext| Err("deliberate failure".into()))
        .no_reply()
});

#[test]
fn command_logs_include_request_id() {
    let log = CapturedLog::start(LevelFilter::DEBUG);

    let mut kit = EntityTestKit::new(Caller { calls: Arc::default() });
    kit.run_with(Panic, |ask| ask.request_id(request("trace/1")));
    let text = log.text();
    for line in ["handling", "a side effect failed"] {
        let named = |it: &str| it.contains(line) && it.contains("request=\"trace/1\"");
        assert!(text.lines().any(named), "{line}: {text}");
    }
}

/// A crash stops side effects, while a shutdown waits for them.
#[test]
fn crash_cancels_side_effects() {
    let calls = Arc::new(AtomicU64::new(0));
    let mut kit = EntityTestKit::new(Caller { calls: calls.clone() });
    kit.run(Leave);
    kit.crash();
    kit.advance(secs(5));
    assert_eq!(calls.load(Ordering::Relaxed), 0);
    kit.run(Leave);
    kit.restart();
    assert_eq!(calls.load(Ordering::Relaxed), 1);
}

commands! {
    struct Rename { to: String } -> u64;
}

struct Profile;

impl DurableState for Profile {
    const KIND: &'static str = "profile";
    type State = String;
    type Commands = (Rename,);

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(3)
    }
}

handler!(Profile, Rename, |state, rename, _| {
    let before = state.len() as u64;
    Self::replace(rename.to).reply_with(before)
});

#[test]
fn durable_state_entities_are_supported() {
    let mut kit = EntityTestKit::builder(Profile).given_snapshot(7, &"seventh".to_owned()).start();
    assert_eq!(kit.run(Rename { to: "8".into() }).reply(), &7);
    for n in 9..=20 {
        let ran = kit.run(Rename { to: n.to_string() });
        assert_eq!((ran.state(), ran.revision()), (&n.to_string(), Seq(n)));
        assert_eq!(ran.events().len(), 1);
    }
    let ran = kit.run_with(Rename { to: "x".into() }, |ask| ask.expected_revision(Seq(3)));
    assert!(matches!(ran.error(), AskError::RevisionMismatch { actual: Seq(20), .. }));
    kit.crash();
    assert_eq!(kit.state(), "20");
}

#[test]
fn async_code_runs_on_kit_runtime() {
    let mut kit = kit();
    let account = kit.node().entity::<Account>("test").expect("registered");
    let sum = kit.block_on(async {
        account.ask(Deposit { cents: 1 }).await?;
        account.ask(Deposit { cents: 2 }).await
    });
    assert_eq!(sum.expect("both"), 3);
    assert_eq!(kit.advance(Duration::ZERO).events().len(), 2);
}

/// The account of an older release, with deposits in whole euros and no limits.
mod older {
    use crate::common::*;

    #[derive(Event)]
    pub(super) enum Moved {
        Deposited { euros: u32 },
        Closed,
    }

    commands! {
        pub(super) struct Deposit(pub(super) u32) -> ();
        pub(super) struct Close -> ();
    }

    pub(super) struct Account;

    impl EventSourced for Account {
        const KIND: &'static str = "account";
        type State = u32;
        type Event = Moved;
        type Commands = (Deposit, Close);

        fn apply(euros: &mut u32, event: &Moved) {
            if let Moved::Deposited { euros: more } = event {
                *euros += more;
            }
        }
    }

    handler!(Account, Deposit, |_, Deposit(euros), _| {
        Self::persist(Moved::Deposited { euros }).no_reply()
    });

    handler!(Account, Close, |_, _, _| Self::persist(Moved::Closed).no_reply());
}

/// Returns recordings from a node of the older release: alice with 7 euros, and bob with 3 euros
/// and a closed account.
#[tokio::main(flavor = "current_thread")]
async fn recorded_by_the_older_release() -> (String, String) {
    let dir = tempfile::tempdir().unwrap();
    let node = duractor::Node::builder(dir.path()).register(older::Account).start().await.unwrap();
    let alice = node.entity::<older::Account>("alice").unwrap();
    let bob = node.entity::<older::Account>("bob").unwrap();
    for euros in [3, 4] {
        alice.ask(older::Deposit(euros)).await.unwrap();
    }
    bob.ask(older::Deposit(3)).await.unwrap();
    bob.ask(older::Close).await.unwrap();
    let texts = (record(&alice).await.unwrap(), record(&bob).await.unwrap());
    node.shutdown().await;
    texts
}

#[test]
fn recording_of_older_release_is_replayed() {
    let (alice, bob) = recorded_by_the_older_release();
    assert_eq!(alice.lines().count(), 2, "{alice}");
    let first = r#"{"kind":"account","key":"alice","seq":1,"event":"Deposited","version":1,"payload":"03"}"#;
    assert_eq!(
        alice.lines().next(),
        Some(first),
        "golden value: users keep recordings in this format in their repositories"
    );

    let states = replay::<Account>(&alice);
    assert_eq!(states["alice"], Balance { cents: 700, limit: None });

    let both = alice.clone() + &bob;
    let text = failure_message(|| replay::<Account>(&both));
    assert!(text.contains("account/bob, event 2") && text.contains("Closed"), "{text}");

    let mut kit = EntityTestKit::builder(Account::default()).given_recorded(&alice).start();
    assert_eq!(kit.run(Withdraw { cents: 1 }).reply(), &Ok(699));

    let (_, second) = both.split_once('\n').unwrap();
    assert_mentions(&failure_message(|| replay::<Account>(second)), &["event 2 follows event 0"]);
}
