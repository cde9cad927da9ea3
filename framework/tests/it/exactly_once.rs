//! Tests that commands with a request ID take effect exactly once.

use duractor::Payload;

use crate::common::*;

#[tokio::test(start_paused = true)]
async fn duplicate_gets_original_reply_even_after_restart() {
    let (world, node, one) = one_account().await;
    let add = |one: &EntityRef<Account>, by, id| one.ask(Add { by }).request_id(request(id));
    assert_eq!(add(&one, 2, "a").await.unwrap(), 2);
    assert_eq!(add(&one, 3, "b").await.unwrap(), 5);
    assert_eq!(add(&one, 2, "a").await.unwrap(), 2, "a duplicate gets the original reply");
    assert_eq!(one.ask(Revision {}).await.unwrap(), 2);
    let node = world.restart(&node).await;
    let one = account(&node, "one");
    assert_eq!(add(&one, 2, "a").await.unwrap(), 2);
    assert_eq!(add(&one, 99, "b").await.unwrap(), 5, "the duplicate's content is ignored");
    assert_eq!(one.ask(Get {}).await.unwrap(), 5);
    finish(node).await;
}

/// The account in the next release, whose `Add` has an extra field.
struct Upgraded;

#[derive(Command)]
#[command(name = "Add", reply = i64, version = 2, upcast(1 = AddV1))]
struct AddNoted {
    by: i64,
    note: String,
}

#[derive(Payload)]
struct AddV1 {
    by: i64,
}

impl From<AddV1> for AddNoted {
    fn from(old: AddV1) -> Self {
        AddNoted { by: old.by, note: String::new() }
    }
}

impl EventSourced for Upgraded {
    const KIND: &'static str = Account::KIND;
    type State = Balance;
    type Event = Moved;
    type Commands = (AddNoted,);

    fn apply(state: &mut Balance, event: &Moved) {
        Account::apply(state, event);
    }
}

handler!(Upgraded, AddNoted, |_, add, _| {
    Self::persist(Moved::Added { by: add.by }).reply(|state| state.total)
});

/// A request retried after an upgrade that adds a field to its command still gets the stored reply.
#[tokio::test(start_paused = true)]
async fn duplicate_after_upgrade_gets_original_reply() {
    let world = World::new();
    let node = world.start().await;
    let first = account(&node, "one").ask(Add { by: 2 }).request_id(request("a"));
    assert_eq!(first.await.unwrap(), 2);
    node.kill().await;
    let node = world.builder().register(Upgraded).start().await.unwrap();
    let one = node.entity::<Upgraded>("one").unwrap();
    let add = |id| one.ask(AddNoted { by: 2, note: String::new() }).request_id(request(id));
    assert_eq!(add("a").await.unwrap(), 2, "a duplicate gets the original reply");
    assert_eq!(add("b").await.unwrap(), 4);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn duplicate_of_in_flight_command_waits_for_its_commit() {
    let (world, node, one) = one_account().await;
    one.ask(Get {}).await.unwrap();
    world.journal.hold();
    let asks: Vec<_> =
        (0..3).map(|_| spawn_ask(one.ask(Add { by: 1 }).request_id(request("a")))).collect();
    yield_times(100).await;
    assert_eq!(world.journal.held(), 1);
    assert!(asks.iter().all(|ask| !ask.is_finished()));
    world.journal.release();
    for ask in asks {
        assert_eq!(ask.await.unwrap().unwrap(), 1);
    }
    assert_eq!(one.ask(Get {}).await.unwrap(), 1);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn retry_of_rejected_command_is_executed() {
    let (world, node, one) = one_account().await;
    world.journal.fail_appends(1, disk_full());
    let add = || one.ask(Add { by: 1 }).request_id(request("a"));
    assert_eq!(add().await.unwrap_err().commit_status(), CommitStatus::None);
    assert_eq!(add().await.unwrap(), 1);
    assert_eq!(add().await.unwrap(), 1);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn request_id_cannot_be_reused_for_another_command() {
    let (_, node, one) = one_account().await;
    one.ask(Add { by: 1 }).request_id(request("a")).await.unwrap();
    let error = one.ask(AddMany { each: vec![1] }).request_id(request("a")).await.unwrap_err();
    assert!(matches!(error, AskError::RequestIdReused(_)), "{error}");
    assert_eq!(error.commit_status(), CommitStatus::None);
    assert_eq!(one.ask(Get {}).await.unwrap(), 1);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn request_that_wrote_nothing_is_not_remembered() {
    let (_, node, one) = one_account().await;
    let none = || one.ask(AddMany { each: vec![] }).request_id(request("a"));
    assert!(none().await.unwrap().is_err());
    let some = one.ask(AddMany { each: vec![1] }).request_id(request("a"));
    let reply = some.await.unwrap();
    assert_eq!(reply, Ok(1), "the first request had no effect, so this one is not a duplicate");
    assert_eq!(none().await.unwrap(), Ok(1));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn dedup_window_survives_event_deletion_in_snapshots() {
    let settings =
        EntitySettings::default().snapshot_every(5).keep_snapshots(1).delete_events(true);
    let settings = settings.dedup_count(4).dedup_min_age(Duration::ZERO);
    let (world, node, one) = one_account_with(settings.clone()).await;
    for n in 1..=5 {
        one.ask(Add { by: 1 }).request_id(request(&format!("r{n}"))).await.unwrap();
    }
    sleep(millis(10)).await;
    node.kill().await;
    let head = world.journal.head(one.id()).await.unwrap();
    assert_eq!(head.deleted_to, seq(5), "the events are deleted");

    let node = world.start_with(settings).await;
    let one = account(&node, "one");
    for n in 2..=5 {
        let again = one.ask(Add { by: 1 }).request_id(request(&format!("r{n}")));
        assert_eq!(again.await.unwrap(), n);
    }
    let dropped = one.ask(Add { by: 1 }).request_id(request("r1"));
    assert_eq!(dropped.await.unwrap(), 6, "the window holds only four requests");
    finish(node).await;
}

/// Request IDs are kept for a minimum age even beyond `dedup_count`, and new ones are rejected if
/// there are too many.
#[tokio::test(start_paused = true)]
async fn request_is_remembered_for_minimum_age_however_many_follow() {
    let base = EntitySettings::default().dedup_count(100).dedup_max_ids(111);
    let from_snapshot = base.clone().snapshot_every(1).keep_snapshots(1).delete_events(true);
    for settings in [base, from_snapshot] {
        let (world, clock) = (World::new(), Arc::new(ManualClock(AtomicU64::new(1_000_000))));
        let start = async || {
            let builder = world.builder().env(env_with(clock.clone()));
            builder.register(Account { settings: settings.clone() }).start().await.unwrap()
        };
        let add = async |node: &Node, n: i64| {
            account(node, "one").ask(Add { by: 1 }).request_id(request(&format!("r{n}"))).await
        };
        let node = start().await;
        for n in 1..=111 {
            assert_eq!(add(&node, n).await.unwrap(), n);
        }
        clock.0.fetch_add(59_999, SeqCst);
        assert_eq!(add(&node, 1).await.unwrap(), 1);
        node.kill().await;

        let node = start().await;
        assert_eq!(add(&node, 1).await.unwrap(), 1);
        assert_err!(add(&node, 112).await, AskError::Busy { waiting: 111, .. });
        let one = account(&node, "one");
        assert_eq!(one.ask(Get {}).request_id(request("read")).await.unwrap(), 111);
        assert_eq!(one.ask(Add { by: 0 }).await.unwrap(), 111, "it needs no request id");
        clock.0.fetch_add(1, SeqCst);
        assert_eq!(add(&node, 112).await.unwrap(), 112);
        assert_eq!(add(&node, 111).await.unwrap(), 111, "the newest are kept for longer");
        finish(node).await;
    }
}

/// An entity whose replies are so large that the window keeps few of them.
struct Verbose;

#[derive(Command)]
#[command(reply = Bytes)]
struct Talk;

impl EventSourced for Verbose {
    const KIND: &'static str = "verbose";
    type State = ();
    type Event = Moved;
    type Commands = (Talk,);

    fn apply((): &mut (), _: &Moved) {}

    fn settings(&self) -> EntitySettings {
        let settings = EntitySettings::default().dedup_count(1).dedup_min_age(Duration::MAX);
        settings.snapshot_every(7).keep_snapshots(1).delete_events(true)
    }
}

handler!(Verbose, Talk, |(), _, _| {
    Self::persist(Moved::Added { by: 1 }).reply_with(vec![7; 900_000].into())
});

#[tokio::test(start_paused = true)]
async fn request_whose_reply_was_dropped_is_not_executed_again() {
    let world = World::new();
    let talk = async |node: &Node, n: u32| {
        let verbose = node.entity::<Verbose>("one").unwrap();
        verbose.ask(Talk).request_id(request(&format!("r{n}"))).await.map(|reply| reply.len())
    };
    let transact = async |node: &Node| {
        let mut transaction = node.transaction().request_id(request("t"));
        let key = transaction.ask(&node.entity::<Verbose>("one").unwrap(), Talk);
        transaction.run().await.unwrap().reply(&key).is_ok()
    };
    let node = world.builder().register(Verbose).start().await.unwrap();
    assert!(transact(&node).await);
    for n in 2..=7 {
        talk(&node, n).await.unwrap();
    }
    sleep(millis(10)).await;
    node.kill().await;

    let node = world.builder().register(Verbose).start().await.unwrap();
    let error = assert_err!(talk(&node, 2).await, AskError::AlreadyExecuted { .. });
    assert_eq!((error.is_transient(), error.commit_status()), (false, CommitStatus::Unknown));
    assert_eq!(talk(&node, 6).await.unwrap(), 900_000);
    assert!(!transact(&node).await, "the transaction is reported as done, without its reply");
    let head = world.journal.head(node.entity::<Verbose>("one").unwrap().id()).await.unwrap();
    assert_eq!((head.deleted_to, head.last_seq), (seq(7), seq(7)));
    finish(node).await;
}
