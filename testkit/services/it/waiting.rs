//! Commands that wait for a call or a lookup. The model-based test adds faults and random programs.

use std::{
    future::{IntoFuture, pending},
    panic::resume_unwind,
};

use duractor::{
    CommandError, Metadata, RequestId, TransactionError,
    activity::{ActivityError, ActivitySettings, Attempt, Resumed, with_state},
    inspect::CallChange,
};
use futures_util::future::{join, join_all};
use tokio::time::sleep;

use crate::common::*;

#[derive(Debug, PartialEq, Event)]
struct Moved(i64);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Refused {
    Overdrawn,
    NotCleared,
}

commands! {
    /// Takes as many milliseconds as it has cents.
    struct Clear(i64) -> ();
    /// Returns the balance of another account.
    struct Audit(String) -> i64;
}

/// The withdrawals whose results the account fails to handle.
const PANICS: i64 = 13;
const LOOKS_FOR_EVER: i64 = 14;

struct Account;

#[entity(kind = "account")]
impl Account {
    fn apply(balance: &mut i64, Moved(cents): &Moved) {
        *balance += cents;
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().mailbox(16).snapshot_every(3)
    }

    #[command]
    fn add(cents: i64) -> Effect<Self, i64> {
        Self::persist(Moved(cents)).reply(|balance| *balance)
    }

    #[command]
    fn balance(balance: &i64) -> i64 {
        *balance
    }

    #[command]
    fn withdraw(balance: &i64, cents: i64, shared: bool) -> Result<Effect<Self, i64>, Refused> {
        if cents > *balance {
            return Err(Refused::Overdrawn);
        }
        let effect = Effect::wait_for(Clear(cents));
        Ok(if shared { effect.interleave() } else { effect })
    }

    #[handle]
    fn cleared(clear: Resumed<Withdraw, Clear>) -> Result<Effect<Self, i64>, Refused> {
        match clear.input.0 {
            PANICS => resume_unwind(Box::new("a bug")),
            LOOKS_FOR_EVER => {
                return Ok(Effect::lookup(|_| pending::<()>(), |_, _, (), _| Effect::reply(0)));
            }
            _ => clear.result.map_err(|_| Refused::NotCleared)?,
        }
        Ok(Self::persist(Moved(-clear.input.0)).reply(|balance| *balance).cancel_timer("fee"))
    }

    #[command]
    fn charge_fee() -> Effect<Self, ()> {
        Effect::reply(()).timer("fee", millis(50), Add { cents: -1 })
    }

    /// Waits for one audit after the other, until an account has money.
    #[command]
    fn search(key: String) -> Effect<Self, String> {
        Effect::wait_for(Audit(key))
    }

    #[handle]
    fn audited(audit: Resumed<Search, Audit>) -> Effect<Self, String> {
        match audit.result {
            Ok(0) => Effect::wait_for(Audit(audit.input.0 + "+")),
            _ => Effect::reply(audit.input.0),
        }
    }

    /// Has no handler for its result, but another command has.
    #[command]
    fn forgotten() -> Effect<Self, ()> {
        Effect::wait_for(Clear(1))
    }

    #[command]
    fn buy(sku: String, #[lookup(price)] price: Option<i64>) -> Result<Effect<Self, i64>, String> {
        Ok(Self::persist(Moved(-price.ok_or(sku)?)).reply(|balance| *balance))
    }

    /// Takes as many milliseconds as it returns.
    async fn price(&self, sku: &str, cx: &Context) -> Option<i64> {
        if sku == cx.key() {
            resume_unwind(Box::new("an account is not for sale"));
        }
        let price = sku.parse().ok()?;
        sleep(millis(price as u64)).await;
        Some(price)
    }
}

/// An entity whose wait is only in a snapshot, unless it keeps its events.
struct Till {
    deletes_events: bool,
}

#[entity(kind = "till")]
impl Till {
    fn apply((): &mut (), _: &Moved) {}

    fn settings(&self) -> EntitySettings {
        let settings = EntitySettings::default().snapshot_every(1).keep_snapshots(1);
        settings.delete_events(self.deletes_events)
    }

    #[command]
    fn close() -> Effect<Self, ()> {
        Effect::wait_for(Clear(20_000))
    }

    #[handle]
    fn closed(_: Resumed<Close, Clear>) -> Effect<Self, ()> {
        Effect::reply(())
    }
}

/// The idempotency keys of all calls.
type Keys = Arc<Mutex<BTreeSet<String>>>;

async fn clear(keys: Keys, Clear(cents): Clear, attempt: Attempt) -> Result<(), ActivityError> {
    keys.lock().unwrap().insert(attempt.idempotency_key().to_owned());
    sleep(millis(cents as u64)).await;
    Ok(())
}

async fn audit(Audit(key): Audit, attempt: Attempt) -> Result<i64, ActivityError> {
    Ok(attempt.node().await.entity::<Account>(&key)?.balance().await?)
}

fn sim() -> Sim {
    let sim = Sim::new(|node, world: &World| {
        let clear = with_state(world.shared("keys", Keys::default), clear);
        let settings = ActivitySettings::default();
        node.register(Account).activity(settings, clear).activity(settings, audit)
    });
    sim.shards(1)
}

fn calls(world: &World) -> usize {
    world.shared("keys", Keys::default).lock().unwrap().len()
}

fn id(text: &str) -> RequestId {
    RequestId::new(text).unwrap()
}

/// Returns the account `a` through a node, with this balance.
async fn account(world: &World, node: u32, cents: i64) -> EntityRef<Account> {
    let account = world.node(node).unwrap().entity::<Account>("a").unwrap();
    account.add(cents).await.unwrap();
    account
}

/// Runs a future after the commands that were sent just before have made their calls.
async fn later<T>(future: impl IntoFuture<Output = T>) -> T {
    sleep(millis(30)).await;
    future.await
}

#[test]
fn each_caller_makes_one_call_and_sees_no_other_command() {
    passes(sim(), 1, async |world: World| {
        let account = account(&world, 1, 700).await;
        let replies = join_all((0..10).map(|_| account.withdraw(100, false).into_future())).await;
        let mut left: Vec<_> =
            replies.into_iter().map(|it| it.map_err(|it| it.rejected())).collect();
        left.sort_by_key(|it| it.clone().ok());
        assert_eq!(left[..3], [const { Err(Some(Refused::Overdrawn)) }; 3]);
        assert_eq!(left[3..], [0, 100, 200, 300, 400, 500, 600].map(Ok));
        assert_eq!(calls(&world), 7);
    });
}

#[test]
fn entity_chooses_whether_other_commands_run() {
    passes(sim(), 1, async |world: World| {
        let account = account(&world, 1, 1_000).await;
        for (shared, seen) in [(true, 1_000), (false, 600)] {
            let withdraw = account.withdraw(200, shared).into_future();
            assert_eq!(join(withdraw, later(account.balance())).await.1.unwrap(), seen);
        }
    });
}

#[test]
fn retry_joins_the_call_and_gets_the_reply_after_a_failover() {
    for shared in [false, true] {
        passes(sim(), 1, async |world: World| {
            let owner = account(&world, 1, 0).await.owner().unwrap().0;
            let account = account(&world, owner % 3 + 1, 5_000).await;
            let metadata = Metadata::new().with("user", "ada").unwrap();
            let withdraw = |digest: &[u8]| {
                let ask = account.withdraw(2_000, shared).request_id(id("w")).timeout(secs(20));
                ask.metadata(metadata.clone().with_request_digest(digest))
            };
            let error = withdraw(b"1").timeout(millis(100)).await.unwrap_err();
            assert!(error.is_transient(), "{error:?}");
            let reused = |error: &str| assert_mentions(error, &["used for another command"]);
            reused(&account.add(1).request_id(id("w")).await.unwrap_err().to_string());
            let is_reused =
                |it| matches!(it, Err(CommandError::Failed(AskError::RequestIdReused(_))));
            assert!(is_reused(withdraw(b"2").await));

            let crash = later(async { world.crash(owner) });
            assert_eq!(join(withdraw(b"1").into_future(), crash).await.0.unwrap(), 3_000);
            world.restart(owner);
            assert_eq!(withdraw(b"1").await.unwrap(), 3_000);
            assert!(is_reused(withdraw(b"2").await));
            assert_eq!(calls(&world), 1);
            let (event, stored) =
                account.history_with_metadata(Seq(1), 9).await.unwrap().pop().unwrap();
            assert_eq!((event.event, stored.get("user")), (Moved(-2_000), Some("ada")));
        });
    }
}

/// A router sends a command again if it has had no effect, which would make a second call.
#[test]
fn caller_without_request_id_is_not_repeated_after_a_handover() {
    // The handoff waits for a quarter of this, and so less than the attempt takes.
    passes(sim().config("timing.operation_timeout_ms", 5_000), 1, async |world: World| {
        let account = account(&world, 1, 5_000).await;
        let next = account.owner().unwrap().0 % 3 + 1;
        let cluster = world.cluster(next).unwrap();
        let hand_over = later(cluster.hand_over(ShardId(0), NodeId(next)));
        let (reply, moved) = join(account.withdraw(2_000, true).into_future(), hand_over).await;
        moved.unwrap();
        let Err(CommandError::Failed(error)) = reply else { panic!("{reply:?}") };
        assert_eq!(error.commit_status(), CommitStatus::Unknown);
        world.advance(secs(10)).await;
        assert_eq!((account.balance().await.unwrap(), calls(&world)), (3_000, 1));
    });
}

#[test]
fn exclusive_call_holds_back_timers_and_transactions() {
    passes(sim(), 1, async |world: World| {
        let account = account(&world, 1, 5_000).await;
        account.charge_fee().await.unwrap();
        let node = world.node(1).unwrap();
        let transact = later(async {
            let mut transaction = node.transaction().timeout(millis(300));
            let _ = transaction.ask(&account, Add { cents: 7 });
            transaction.run().await
        });
        let (reply, conflict) = join(account.withdraw(2_000, false).into_future(), transact).await;
        assert!(matches!(conflict, Err(TransactionError::Conflict { .. })), "{:?}", conflict.err());
        world.advance(secs(1)).await;
        assert_eq!([reply.unwrap(), account.balance().await.unwrap()], [3_000; 2]);
    });
}

#[test]
fn operator_can_end_a_call_although_the_mailbox_is_crowded() {
    for tells in [false, true] {
        passes(sim().nodes(1), 1, async |world: World| {
            let account = account(&world, 1, 50_000).await;
            let crowd = (0..30).map(|n| {
                let account = account.clone();
                async move {
                    sleep(millis(30 + n)).await;
                    match tells {
                        true => drop(account.tell(Add { cents: 1 })),
                        false => drop(account.balance().await),
                    }
                }
            });
            let fail = async {
                sleep(secs(1)).await;
                assert!(matches!(account.balance().await, Err(AskError::Busy { .. })));
                let number = account.pending_work().await.unwrap().calls[0].number;
                let change = CallChange::Fail { reason: "stuck".into() };
                let inspector = world.node(1).unwrap().inspect();
                assert!(inspector.change_call(account.id(), number, change).await.unwrap());
            };
            // The running attempt does not stop early, so the call ends when that times out.
            let withdraw = account.withdraw(40_000, false).timeout(secs(60)).into_future();
            let (reply, _) = join(withdraw, join(join_all(crowd), fail)).await;
            assert_eq!(reply.unwrap_err().rejected(), Some(Refused::NotCleared));
        });
    }
}

/// Asks fail with the cause if they wait for an exclusive call whose result the entity cannot
/// handle.
#[test]
fn blocked_entity_names_the_cause_and_an_operator_frees_it() {
    for (cents, cause) in [(PANICS, "a bug"), (LOOKS_FOR_EVER, "its lookup took longer")] {
        passes(sim(), 1, async |world: World| {
            let owner = account(&world, 1, 0).await.owner().unwrap().0;
            let account = account(&world, owner % 3 + 1, 100).await;
            let withdraw = || account.withdraw(cents, false).request_id(id("w")).timeout(secs(6));
            assert!(withdraw().await.unwrap_err().is_transient());
            let retried = format!("{:?}", withdraw().await);
            let read = account.balance().await.unwrap_err();
            assert!(!read.is_transient());
            for error in [retried, read.to_string()] {
                assert_mentions(&error, &[cause, "duractor calls fail"]);
            }

            let number = account.pending_work().await.unwrap().calls[0].number;
            let change = CallChange::Fail { reason: "stuck".into() };
            world
                .node(1)
                .unwrap()
                .inspect()
                .change_call(account.id(), number, change)
                .await
                .unwrap();
            let is_free = async || account.balance().await.is_ok_and(|cents| cents == 100);
            world.until("the entity is free", secs(30), is_free).await;
            assert_mentions(&format!("{:?}", withdraw().await), &["no longer has its reply"]);
        });
    }
}

#[test]
fn deletion_drops_the_result_and_the_retry_makes_no_call() {
    passes(sim().nodes(1), 1, async |world: World| {
        let account = account(&world, 1, 5_000).await;
        let withdraw = || account.withdraw(500, false).request_id(id("w")).into_future();
        let delete = later(async {
            assert!(account.delete().await.unwrap());
            assert_eq!(account.add(900).timeout(millis(100)).await.unwrap(), 900);
        });
        for reply in [join(withdraw(), delete).await.0, withdraw().await] {
            assert!(matches!(reply, Err(CommandError::Failed(AskError::AlreadyExecuted { .. }))));
        }
        assert_eq!((account.balance().await.unwrap(), calls(&world)), (900, 1));
    });
}

#[test]
fn erasure_names_the_call_that_prevents_it() {
    passes(sim().nodes(1), 1, async |world: World| {
        let account = account(&world, 1, 20_000).await;
        account.tell(Withdraw { cents: 20_000, shared: false }).unwrap();
        let error = later(account.erase()).await.unwrap_err();
        assert_mentions(&error.to_string(), &["1 pending deliveries or calls"]);
    });
}

#[test]
fn command_can_wait_for_several_calls_that_use_the_node() {
    passes(sim(), 1, async |world: World| {
        world.entity::<Account>("b++").add(1).await.unwrap();
        assert_eq!(world.entity::<Account>("a").search("b".into()).await.unwrap(), "b++");
    });
}

#[test]
fn simulation_checks_an_entity_that_waits() {
    sim().seeds(2).test("waiting::simulation_checks_an_entity_that_waits", async |world: World| {
        let account = world.entity::<Account>("a");
        account.add(1_000).await.unwrap();
        world.nemesis(Nemesis::default());
        for n in 1..=5 {
            assert_eq!(account.withdraw(90, n % 2 == 0).await.unwrap(), 1_010 - 100 * n);
            assert_eq!(account.buy("10".into()).await.unwrap(), 1_000 - 100 * n);
            assert_eq!(account.buy("?".into()).await.unwrap_err().rejected().unwrap(), "?");
            world.advance(millis(500)).await;
        }
        assert_eq!(calls(&world), 5);
    });
}

#[test]
fn command_without_a_handler_for_its_result_makes_no_call() {
    passes(sim().nodes(1), 1, async |world: World| {
        let error = account(&world, 1, 1).await.forgotten().await.unwrap_err().to_string();
        assert_mentions(&error, &["Resumed<Forgotten, _>"]);
        assert_eq!(calls(&world), 0);
    });
}

#[test]
fn lookup_keeps_the_order_and_a_failed_one_has_no_effect() {
    passes(sim().nodes(1), 1, async |world: World| {
        let account = account(&world, 1, 1_000).await;
        account.tell(Buy { sku: "300".into() }).unwrap();
        assert_eq!(account.buy("1".into()).await.unwrap(), 699);
        assert!(account.buy("900".into()).timeout(millis(100)).await.is_err());
        let crashed = account.buy("a".into()).await;
        assert!(matches!(crashed, Err(CommandError::Failed(AskError::Crashed { .. }))));
        assert!(matches!(
            account.buy("1".into()).unflatten().stale().await,
            Err(AskError::NotARead { .. })
        ));
        world.advance(secs(2)).await;
        assert_eq!(account.balance().await.unwrap(), 699);
    });
}

#[test]
fn entity_test_kit_runs_a_command_that_waits() {
    let (settings, keys) = (ActivitySettings::default(), Keys::default());
    let builder = EntityTestKit::builder(Account).given_events([Moved(500)]);
    let mut kit =
        builder.activity(settings, with_state(keys, clear)).activity(settings, audit).start();
    let withdrawal = kit.run(Withdraw { cents: 200, shared: false });
    assert!(withdrawal.is_waiting());
    assert_eq!(withdrawal.calls::<Clear>().len(), 1);
    assert_eq!(kit.advance(secs(1)).events(), [Moved(-200)]);
    assert_eq!(withdrawal.reply(), &Ok(300));
}
