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
    assert_eq!(add(&one, 3, "b").await.unwrap(), 5);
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
