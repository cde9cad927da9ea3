//! Updates, and the methods that stand for commands.

use duractor::{CommandError, RequestId, entity};

use super::*;

commands! {
    /// Replies with the total so far, after this many milliseconds.
    struct AddItem(u64) -> u64;
    struct Cart(u64) -> u64;
    /// Answers one update, and is deleted as soon as possible.
    struct Quote -> ();
}

impl Workflow for Cart {
    const KIND: &'static str = "cart";
    type Activities = (Work,);
    type Signals = (AddItem,);

    async fn run(self, flow: Flow) -> u64 {
        let Ok((AddItem(ms), responder)) = flow.update().await else { return self.0 };
        let total = self.0 + flow.shield(flow.call(Work(ms))).await.unwrap();
        match ms {
            13 => drop(responder),
            99 => return total,
            _ => responder.reply(total),
        }
        flow.continue_as_new(Self(total)).await
    }
}

impl Workflow for Quote {
    const KIND: &'static str = "quote";
    const RETENTION: Option<Duration> = Some(Duration::ZERO);
    type Activities = ();
    type Signals = (AddItem,);

    async fn run(self, flow: Flow) {
        let (AddItem(ms), responder) = flow.update().await.unwrap();
        flow.sleep(millis(ms)).await.unwrap();
        responder.reply(ms);
    }
}

pub(super) fn register(node: NodeBuilder) -> NodeBuilder {
    node.workflow::<Cart>().workflow::<Quote>().workflow::<Shopper>().register(Stock)
}

fn cart(host: &Host) -> EntityRef<Run<Cart>> {
    host.node.entity("1").unwrap()
}

#[test]
fn update_is_taken_once_and_answered_across_crashes_and_continuations() {
    in_both_modes(async |mut host| {
        let add = |host: &Host, ms: u64| {
            let id = RequestId::new(&ms.to_string()).unwrap();
            cart(host).update(AddItem(ms)).request_id(id).timeout(secs(2)).into_future()
        };
        cart(&host).start(Cart(0)).await.unwrap();
        // The second waits for a continuation.
        let (first, second) = join(add(&host, 3_000), add(&host, 1_000)).await;
        assert!(first.unwrap_err().is_transient() && second.is_err());
        host.crash_for(secs(1)).await;
        sleep(secs(2)).await;
        assert_eq!(add(&host, 3_000).await.unwrap(), 3_000);
        host.crash().await;
        assert_eq!(add(&host, 1_000).await.unwrap(), 4_000);
        cart(&host).signal(AddItem(5)).await.unwrap();
        cart(&host).cancel().await.unwrap();
        assert_eq!(cart(&host).result().await.unwrap(), 4_005);
        assert_eq!(add(&host, 3_000).await.unwrap(), 3_000);
        assert_eq!(host.pending_calls().await, 0);
    });
}

#[test]
fn update_without_a_reply_says_whether_it_was_taken() {
    in_both_modes(async |host| {
        let add = async |ms| cart(&host).update(AddItem(ms)).await.unwrap_err().rejected().unwrap();
        cart(&host).start(Cart(0)).await.unwrap();
        assert_eq!(add(13).await, UpdateError::Unanswered);
        assert_eq!(join(add(99), add(1)).await, (UpdateError::Unanswered, UpdateError::Ended));
        assert_eq!((add(1).await, cart(&host).result().await.unwrap()), (UpdateError::Ended, 112));

        cart(&host).delete().await.unwrap();
        cart(&host).start(Cart(0)).await.unwrap();
        let (inspector, run) = (host.node.inspect(), cart(&host));
        let terminate = async {
            sleep(secs(1)).await;
            inspector.change_workflow(run.id(), WorkflowChange::Terminate, "").await
        };
        assert_eq!(join(add(2_000), terminate).await.0, UpdateError::Unanswered);
    });
}

#[test]
fn waiting_updates_leave_room_for_other_commands_and_fail_with_a_deletion() {
    on_host(async |host| {
        let (run, mut updates) = (cart(&host), Vec::new());
        run.start(Cart(0)).await.unwrap();
        for _ in 0..11 {
            let update = |_| run.update(AddItem(0)).timeout(DAY).into_future();
            updates.extend((0..100).map(update));
            sleep(millis(100)).await;
        }
        assert_eq!(run.status().await.unwrap(), WorkflowStatus::Running);
        run.delete().await.unwrap();
        for update in join_all(updates).await {
            assert_eq!(update.unwrap_err().rejected(), Some(UpdateError::Unanswered));
        }
    });
}

#[test]
fn update_to_a_run_that_does_not_exist_fails_and_reaches_no_later_run() {
    on_host(async |host| {
        let run = cart(&host);
        // The run has never existed at first, and is deleted the second time.
        for _ in 0..2 {
            let refused = run.update(AddItem(7)).await.unwrap_err();
            assert_eq!(refused.rejected(), Some(UpdateError::Ended));
            run.start(Cart(0)).await.unwrap();
            assert_eq!(run.update(AddItem(1)).await.unwrap(), 1);
            run.delete().await.unwrap();
        }
    });
}

#[test]
fn updates_are_answered_before_a_run_without_retention_is_deleted() {
    on_host(async |host| {
        let run = host.node.entity::<Run<Quote>>("1").unwrap();
        run.start(Quote).await.unwrap();
        let add = |ms| run.update(AddItem(ms)).into_future();
        let (taken, left) = join(add(100), add(1)).await;
        assert_eq!((taken.unwrap(), left.unwrap_err().rejected()), (100, Some(UpdateError::Ended)));
        sleep(secs(2)).await;
        assert_eq!(run.status().await.unwrap(), WorkflowStatus::NotStarted);
    });
}

#[test]
fn updates_survive_failovers() {
    let sim = Sim::new(|node, _: &World| app(node, &Calls::default()));
    passes(sim.nodes(3).shards(1), 1, async |world: World| {
        let cart = world.entity::<Run<Cart>>("1");
        cart.start(Cart(0)).await.unwrap();
        for node in 1..=3 {
            let fail = async {
                world.advance(millis(200)).await;
                world.crash(node);
                world.advance(secs(1)).await;
                world.restart(node);
            };
            let (total, ()) = join(cart.update(AddItem(500)).into_future(), fail).await;
            assert_eq!(total.unwrap(), 500 * u64::from(node));
            world.advance(secs(3)).await;
        }
    });
}

struct Stock;

#[derive(Event)]
struct Taken(u64);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct SoldOut;

#[entity(kind = "stock")]
impl Stock {
    fn apply(taken: &mut u64, event: &Taken) {
        *taken += event.0;
    }

    #[command]
    fn reserve(taken: &u64, count: u64) -> Effect<Self, Result<u64, SoldOut>> {
        match taken + count {
            total @ ..=3 => Self::persist(Taken(count)).reply(move |_| Ok(total)),
            _ => Effect::reply(Err(SoldOut)),
        }
    }
}

commands! { struct Shopper -> Result<u64, CommandError<SoldOut, StepError>>; }

impl Workflow for Shopper {
    const KIND: &'static str = "shopper";
    type Activities = ();
    type Signals = ();

    async fn run(self, flow: Flow) -> Self::Reply {
        let taken = flow.entity::<Stock>("tea").reserve(2).await?;
        flow.sleep(secs(1)).await?;
        Ok(flow.entity::<Run<Cart>>("1").update(AddItem(taken)).await.unwrap())
    }
}

#[test]
fn workflow_calls_methods_and_its_caller_handles_one_error() {
    in_both_modes(async |host| {
        cart(&host).start(Cart(10)).await.unwrap();
        let shop = async |key| {
            let run = host.node.entity::<Run<Shopper>>(key).unwrap();
            run.start(Shopper).await.unwrap();
            run.try_result().await.map_err(CommandError::rejected)
        };
        assert_eq!(shop("1").await, Ok(12));
        assert_eq!(shop("2").await, Err(Some(CommandError::Rejected(SoldOut))));
    });
}
