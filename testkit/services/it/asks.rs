//! Commands that wait for another entity.

use std::{future::IntoFuture, panic::resume_unwind};

use duractor::{
    CommandError, RequestId,
    activity::{ActivitySettings, Attempt, Resumed},
    entities::{Answered, DeliveryError},
    inspect::WorkName,
};
use duractor_testkit::sim::Fault;
use futures_util::future::join_all;

use crate::common::*;

#[derive(Debug, PartialEq, Event)]
struct Moved(i64);

struct Wallet;

#[entity(kind = "wallet")]
impl Wallet {
    fn apply(balance: &mut i64, Moved(cents): &Moved) {
        *balance += cents;
    }

    #[command]
    fn add(balance: &i64, cents: i64) -> Result<Effect<Self, i64>, String> {
        match balance + cents {
            _ if cents == -13 => resume_unwind(Box::new("a bug")),
            ..0 => Err("no credit".into()),
            left => Ok(Self::persist(Moved(cents)).reply_with(left)),
        }
    }
}

commands! {
    struct Review -> ();
}

struct Chat;

#[entity(kind = "chat")]
impl Chat {
    fn apply(spent: &mut i64, Moved(cents): &Moved) {
        *spent += cents;
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(3)
    }

    /// Pays a cent for each letter, and replies with the text and the credit that is left.
    #[command]
    fn post(wallet: String, text: String) -> Result<Effect<Self, (String, i64)>, String> {
        Ok(Effect::ask::<Wallet, Post, _>(wallet, Add { cents: -(text.len() as i64) }))
    }

    #[handle]
    fn paid(paid: Answered<Post, Add>) -> Result<Effect<Self, (String, i64)>, String> {
        let left = paid.result.map_err(|error| error.to_string())??;
        Ok(Self::persist(Moved(-paid.input.cents)).reply_with((paid.command.text, left)))
    }

    /// Waits for a call, and then for the wallet.
    #[command]
    #[allow(unused_variables, reason = "the next handlers read the wallet")]
    fn publish(wallet: String) -> Effect<Self, String> {
        Effect::wait_for(Review)
    }

    #[handle]
    fn reviewed(review: Resumed<Publish, Review>) -> Effect<Self, String> {
        Effect::ask::<Wallet, Publish, _>(review.command.unwrap().wallet, Add { cents: 1 })
    }

    #[handle]
    fn rewarded(reward: Answered<Publish, Add>) -> Effect<Self, String> {
        Effect::reply(format!("{} has {:?}", reward.command.wallet, reward.result))
    }

    /// Asks the chats of the path in turn. Replies with the error, if there is one.
    #[command]
    fn relay(mut path: Vec<String>, shared: bool) -> Effect<Self, String> {
        if path.is_empty() {
            return Self::persist(Moved(1)).reply_with(String::new());
        }
        let effect = Effect::ask::<Self, _, _>(path.remove(0), Relay { path, shared });
        if shared { effect.interleave() } else { effect }
    }

    #[handle]
    fn relayed(answer: Answered<Relay, Relay>) -> Effect<Self, String> {
        Effect::reply(answer.result.unwrap_or_else(|error| {
            assert!(matches!(error, DeliveryError::Cycle { .. }), "{error}");
            error.to_string()
        }))
    }

    #[command]
    fn spent(spent: &i64) -> i64 {
        *spent
    }
}

fn sim() -> Sim {
    Sim::new(|node, _: &World| {
        let review = async |_: Review, _: Attempt| Ok(());
        node.register(Wallet).register(Chat).activity(ActivitySettings::default(), review)
    })
}

fn path(keys: &str) -> Vec<String> {
    keys.chars().map(String::from).collect()
}

#[test]
fn each_ask_is_executed_once_through_faults_in_its_own_tenant() {
    for seed in 0..3 {
        passes(sim(), seed, async |world: World| {
            let acme = world.tenant("acme");
            acme.entity::<Wallet>("w").add(30).await.unwrap();
            world.nemesis(Nemesis::of([Fault::Crash, Fault::Kill, Fault::Partition]).at_most(6));
            for left in (0..15).rev() {
                let reply = acme.entity::<Chat>("c").post("w".into(), "hi".into()).await;
                assert_eq!(reply.unwrap(), ("hi".into(), 2 * left));
                world.advance(millis(700)).await;
            }
            assert_eq!(acme.entity::<Chat>("c").spent().await.unwrap(), 30);
            assert_eq!(world.entity::<Chat>("c").spent().await.unwrap(), 0);
        });
    }
}

#[test]
fn handler_gets_the_original_command_after_a_call_and_an_ask() {
    passes(sim(), 1, async |world: World| {
        assert_eq!(world.entity::<Chat>("c").publish("w".into()).await.unwrap(), "w has Ok(Ok(1))");
    });
}

#[test]
fn refused_command_leaves_no_listed_entity() {
    passes(sim(), 1, async |world: World| {
        let node = world.node(1).unwrap();
        let listed = async || {
            (node.keys::<Chat>(None, 9).await.unwrap(), node.keys::<Wallet>(None, 9).await.unwrap())
        };
        let chat = node.entity::<Chat>("c").unwrap();
        let post = |id| chat.post("w".into(), "hi".into()).request_id(RequestId::new(id).unwrap());
        assert_eq!(post("1").await.unwrap_err().rejected().unwrap(), "no credit");
        world.advance(secs(5)).await;
        assert_eq!(listed().await, (vec![], vec![]));

        node.entity::<Wallet>("w").unwrap().add(2).await.unwrap();
        assert_eq!(post("1").await.unwrap_err().rejected().unwrap(), "no credit");
        post("2").await.unwrap();
        assert_eq!(listed().await, (path("c"), path("w")));
    });
}

#[test]
fn cycle_ends_with_an_error_that_names_it() {
    passes(sim(), 1, async |world: World| {
        let relay = async |keys, shared| world.entity::<Chat>("a").relay(path(keys), shared).await;
        assert_mentions(&relay("a", false).await.unwrap(), &["chat/a -> chat/a"]);
        let error = relay("bca", false).await.unwrap();
        assert_mentions(&error, &["chat/c -> chat/a -> chat/b -> chat/c"]);
        assert_eq!(world.entity::<Chat>("a").spent().await.unwrap(), 0, "it was executed");
        assert_eq!(relay("bca", true).await.unwrap(), "");
        // The second ask to `b` is queued behind the first.
        assert_mentions(&relay("bcab", true).await.unwrap(), &["chat/a -> chat/b -> chat/c"]);
        assert_eq!(relay("bcd", false).await.unwrap(), "");
    });
}

#[test]
fn cycle_of_separate_commands_fails_only_one_of_them() {
    for seed in 0..3 {
        passes(sim(), seed, async |world: World| {
            let node = world.node(1).unwrap();
            let chats = path("abc").into_iter().map(|key| node.entity::<Chat>(&key).unwrap());
            let chats = Vec::from_iter(chats);
            join_all(chats.iter().map(|chat| chat.spent().into_future())).await;
            let asks = chats.iter().zip(["b", "c", "a"]);
            let asks = asks.map(|(chat, next)| chat.relay(path(next), false).into_future());
            let replies = Vec::from_iter(join_all(asks).await.into_iter().map(Result::unwrap));
            assert_eq!(replies.iter().filter(|it| it.is_empty()).count(), 2, "{replies:?}");
            let spent = join_all(chats.iter().map(|chat| chat.spent().into_future())).await;
            assert_eq!(spent.into_iter().map(Result::unwrap).sum::<i64>(), 2);
        });
    }
}

#[test]
fn rejected_ask_names_its_cause_and_an_operator_ends_it() {
    passes(sim(), 1, async |world: World| {
        let node = world.node(1).unwrap();
        let chat = node.entity::<Chat>("c").unwrap();
        let post =
            || chat.post("w".into(), "x".repeat(13)).request_id(RequestId::new("p").unwrap());
        assert!(matches!(post().timeout(secs(6)).await, Err(CommandError::Failed(_))));
        let error = chat.spent().await.unwrap_err().to_string();
        assert_mentions(&error, &["a bug", "duractor deliveries fail"]);

        let ask = WorkName::Delivery(chat.pending_work().await.unwrap().deliveries[0].number);
        node.inspect().end_work(chat.id(), ask, "stuck").await.unwrap();
        world.until("it is free", secs(30), async || chat.spent().await.is_ok()).await;
        assert_mentions(&post().await.unwrap_err().rejected().unwrap(), &["stuck"]);
    });
}

#[test]
fn deletion_drops_the_answer_of_a_first_command() {
    passes(sim(), 1, async |world: World| {
        let chat = world.node(1).unwrap().entity::<Chat>("c").unwrap();
        chat.post("w".into(), "x".repeat(13)).await.unwrap_err();
        chat.delete().await.unwrap();
        assert_eq!(chat.spent().await.unwrap(), 0);
    });
}

#[test]
fn command_that_can_be_rejected_returns_a_token() {
    passes(sim().nodes(1), 1, async |world: World| {
        let wallet = world.node(1).unwrap().entity::<Wallet>("w").unwrap();
        assert_eq!(wallet.add(3).with_token().await.unwrap().0, 3);
        let error = wallet.add(-4).with_token().await.unwrap_err();
        assert_eq!(error.rejected().unwrap(), "no credit");
    });
}

#[test]
fn entity_test_kit_asks_within_its_tenant() {
    let kit = EntityTestKit::builder(Chat).tenant("acme").with(Wallet);
    let review = async |_: Review, _: Attempt| Ok(());
    let mut kit = kit.activity(ActivitySettings::default(), review).start();
    kit.run_on::<Wallet, _>("w", Add { cents: 5 });
    let post = kit.run(Post { wallet: "w".into(), text: "hi".into() });
    assert_eq!(post.reply(), &Ok(("hi".into(), 3)));
    assert_eq!(kit.events_of::<Wallet>("w"), [Moved(5), Moved(-2)]);
    let acme = kit.node().tenant(duractor::tenant::Tenant::new("acme").unwrap());
    assert_eq!(kit.block_on(acme.keys::<Wallet>(None, 9)).unwrap(), ["w"]);
    assert_eq!(kit.block_on(kit.node().keys::<Wallet>(None, 9)).unwrap().len(), 0);
}
