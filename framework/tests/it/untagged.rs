//! Untagged enums whose variants have the same JSON, inside other values.
//!
//! `Ok(Points(5))` must not arrive as `Ok(Cents(5))`. Serde does not name such variants, so the
//! values' `Debug` output is compared too.

use duractor::{
    Json,
    codec::command::{decode_reply, encode_reply},
};

use crate::common::*;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Amount {
    Cents(u64),
    Points(u64),
    Net { sum: u64 },
    Gross { sum: u64 },
    Free,
    Unknown,
}

use Amount::*;

const CHANGED: &str = "`Points` as `Cents`";

commands! {
    /// Counts, and replies with `Points`.
    struct Earn -> Result<Amount, ()>;
    struct Spend(Option<Amount>) -> ();
    struct Record(Option<Amount>) -> ();
    /// Delivers `Earn` to another wallet, or else `Spend`.
    struct Deliver { earns: bool } -> ();
    struct Read -> Vec<String>;
}

outcomes! { struct Earned(Outcome<Earn>) -> (); }

#[derive(Event)]
enum Logged {
    Text(String),
    Amount(Json<Option<Amount>>),
}

struct Wallet;

impl EventSourced for Wallet {
    const KIND: &'static str = "wallet";
    type State = Vec<String>;
    type Event = Logged;
    type Commands = (Earn, Spend, Record, Deliver, Earned, Read);

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().delivery_attempts(3)
    }

    fn apply(log: &mut Vec<String>, event: &Logged) {
        log.push(match event {
            Logged::Text(text) => text.clone(),
            Logged::Amount(amount) => format!("{:?}", amount.0),
        });
    }
}

fn text(value: impl std::fmt::Debug) -> Logged {
    Logged::Text(format!("{value:?}"))
}

handler!(Wallet, Earn, |_, _, _| Self::persist(text(())).reply_with(Ok(Points(5))));
handler!(Wallet, Spend, |_, spend, _| Self::persist(text(spend.0)).no_reply());
handler!(Wallet, Record, |_, it, _| Self::persist(Logged::Amount(Json(it.0))).no_reply());
handler!(Wallet, Earned, |_, earned, _| Self::persist(text(earned.0.reply())).no_reply());
handler!(Wallet, Read, |log, _, _| Effect::reply(log.clone()));
handler!(Wallet, Deliver, |_, deliver, _| match deliver.earns {
    true => Effect::nothing().deliver_then::<Self, _, Earned>("other", Earn).no_reply(),
    false => Effect::nothing().deliver::<Self, _>("other", Spend(Some(Points(5)))).no_reply(),
});

/// Returns a cluster, and a wallet as its owner and another node see it.
async fn wallet() -> (MockCluster, EntityRef<Wallet>, EntityRef<Wallet>) {
    let two = MockCluster::start(2, millis(5), |node, _| node.register(Wallet)).await.led().await;
    let [local, remote] = [0, 1].map(|node| two.nodes[node].entity("one").unwrap());
    (two, local, remote)
}

#[tokio::test(start_paused = true)]
async fn reply_is_refused_on_every_node() {
    let (two, local, remote) = wallet().await;
    assert_commit_status!(remote.ask(Earn).await, None);
    assert_err_contains(remote.ask(Earn).await, CHANGED);
    for key in 0..8 {
        let mut transaction = two.nodes[0].transaction();
        transaction.ask(&local, Earn);
        transaction.ask(&two.nodes[0].entity::<Wallet>(&key.to_string()).unwrap(), Read);
        assert_err_contains(transaction.run().await, CHANGED);
    }
    assert_err_contains(local.ask(Earn).request_id(request("r")).await, CHANGED);
    assert_eq!(local.ask(Read).await.unwrap(), [""; 0]);
    two.finish().await;
}

#[tokio::test(start_paused = true)]
async fn outcome_of_a_delivery_reports_the_reply_that_would_change() {
    let (two, local, _) = wallet().await;
    local.ask(Deliver { earns: true }).await.unwrap();
    sleep(secs(600)).await;
    assert_mentions(&local.ask(Read).await.unwrap()[0], &["Err(", CHANGED]);
    two.finish().await;
}

#[tokio::test(start_paused = true)]
async fn command_or_event_is_refused_unless_it_is_preserved() {
    let (two, local, remote) = wallet().await;
    assert_err_contains(remote.ask(Spend(Some(Points(5)))).await, CHANGED);
    assert_err_contains(local.ask(Deliver { earns: false }).await, CHANGED);
    assert_err_contains(local.ask(Record(Some(Points(5)))).await, CHANGED);
    assert_err_contains(local.ask(Spend(Some(Points(1)))).await, CHANGED);
    remote.ask(Spend(Some(Cents(2)))).await.unwrap();
    remote.ask(Record(Some(Cents(3)))).await.unwrap();
    let log = local.ask(Read).await.unwrap();
    assert_eq!(log, ["Some(Cents(2))", "Some(Cents(3))"]);
    two.finish().await;
}

/// Activities, workflows, singleton actors and leader handlers encode their results like this.
#[test]
fn every_kind_of_variant_is_compared() {
    commands! {
        struct Bare -> Vec<Amount>;
        struct Wrapped -> (u8, Json<Vec<Amount>>);
    }

    let twins = [(Cents(5), Points(5)), (Net { sum: 1 }, Gross { sum: 1 }), (Free, Unknown)];
    for (first, second) in twins {
        let (kept, changed) = (vec![first.clone()], vec![first, second]);
        assert_eq!(decode_reply::<Bare>(&encode_reply::<Bare>(&kept).unwrap()).unwrap(), kept);
        assert_err_contains(encode_reply::<Bare>(&changed), "another variant");
        assert_err_contains(encode_reply::<Wrapped>(&(0, Json(changed))), "another variant");
    }
}

#[test]
fn skipped_fields_and_order_are_not_changes_of_variant() {
    #[derive(Debug, Default)]
    enum Cache {
        #[default]
        Empty,
        Stale,
    }

    #[derive(Debug, Serialize, Deserialize)]
    struct Lossy {
        #[serde(skip)]
        _skipped: (Cache, Option<Amount>),
        absent: Option<Amount>,
        unordered: std::collections::HashMap<u8, Amount>,
    }
    commands! { struct Look -> Lossy; }

    let unordered = (0..20).map(|key| (key, Cents(key.into()))).collect();
    let lossy = Lossy { _skipped: (Cache::Stale, Some(Points(1))), absent: None, unordered };
    encode_reply::<Look>(&lossy).unwrap();
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Prices(Json<Vec<Amount>>);

impl duractor::store::Storable for Prices {
    const KIND: &'static str = "prices";
}

#[tokio::test(start_paused = true)]
async fn store_refuses_a_value_that_would_change() {
    let node = World::new().builder().store::<Prices>().start().await.unwrap();
    let store = node.store::<Prices>().unwrap();
    store.save("a", Prices(Json(vec![Cents(5)]))).await.unwrap();
    assert_err_contains(store.save("a", Prices(Json(vec![Points(5)]))).await, CHANGED);
    assert_eq!(store.get("a").await.unwrap().unwrap().value.0.0, [Cents(5)]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn state_that_would_change_is_recovered_from_its_events() {
    #[derive(Default, Serialize, Deserialize)]
    struct Amounts(#[serde(with = "duractor::codec::json")] Vec<Amount>);
    #[derive(Event)]
    struct Awarded;
    commands! {
        struct Award -> ();
        struct List -> String;
    }
    struct Card;
    impl EventSourced for Card {
        const KIND: &'static str = "card";
        type State = Amounts;
        type Event = Awarded;
        type Commands = (Award, List);

        fn apply(amounts: &mut Amounts, _: &Awarded) {
            amounts.0.push(Points(5));
        }

        fn settings(&self) -> EntitySettings {
            EntitySettings::default().snapshot_every(1)
        }
    }
    handler!(Card, Award, |_, _, _| Self::persist(Awarded).no_reply());
    handler!(Card, List, |amounts, _, _| Effect::reply(format!("{:?}", amounts.0)));

    let world = World::new();
    let node = world.builder().register(Card).start().await.unwrap();
    node.entity::<Card>("a").unwrap().ask(Award).await.unwrap();
    sleep(secs(10)).await;
    node.kill().await;
    let node = world.builder().register(Card).start().await.unwrap();
    assert_eq!(node.entity::<Card>("a").unwrap().ask(List).await.unwrap(), "[Points(5)]");
    finish(node).await;
}
