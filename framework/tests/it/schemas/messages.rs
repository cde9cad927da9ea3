//! Commands and replies: between nodes, between releases, and in storage.

#![allow(unreachable_pub, reason = "the types of a public command must be public")]

use rust_decimal::Decimal;
use serde_json::{Value, json};

use super::*;

/// Defines a release whose command `Pay` counts itself and replies with a function of its field.
macro_rules! paying {
    ($name:ident, $field:ty => $reply:ty, $convert:expr) => {
        #[allow(unused, unreachable_pub, reason = "each test uses a part")]
        pub(crate) mod $name {
            use super::*;

            #[derive(Event)]
            pub struct Paid;

            commands! {
                pub struct Pay(pub $field) -> $reply;
                pub struct PayLater -> ();
                pub struct Count -> u64;
            }

            pub struct App;

            impl EventSourced for App {
                const KIND: &'static str = "app";
                type State = u64;
                type Event = Paid;
                type Commands = (Pay, PayLater, Count);

                fn apply(count: &mut u64, _: &Paid) {
                    *count += 1;
                }
            }

            impl Handle<Pay> for App {
                fn handle(&self, _: &u64, pay: Pay, _: &Context) -> Effect<Self, $reply> {
                    let convert: fn($field) -> $reply = $convert;
                    Self::persist(Paid).reply(move |_| convert(pay.0))
                }
            }

            impl Handle<PayLater> for App {
                fn handle(&self, _: &u64, _: PayLater, _: &Context) -> Effect<Self, ()> {
                    let pay = Pay(Default::default());
                    Effect::nothing().remind_after("pay", secs(3600), pay).no_reply()
                }
            }

            impl Handle<Count> for App {
                fn handle(&self, count: &u64, _: Count, _: &Context) -> Effect<Self, u64> {
                    Effect::reply(*count)
                }
            }
        }
    };
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub enum Role {
    #[default]
    Guest,
    #[serde(skip)]
    #[expect(dead_code, reason = "it only shifts the later variants")]
    Internal,
    Member,
    Admin,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Open {
    #[serde(flatten)]
    rest: BTreeMap<String, Value>,
}

type Awkward = (Decimal, Value, Role, Open);
/// Postcard cannot read the value, and JSON cannot write the key.
type Impossible = BTreeMap<(u8, u8), Value>;

paying!(awkward, Awkward => Awkward, |same| same);
paying!(raw, [u8; 32] => [u8; 32], |same| same);
paying!(impossible, u8 => Impossible, |n| [((n, n), json!(n))].into());
paying!(unsigned, u64 => u64, |same| same);
paying!(signed_command, i64 => u64, |cents| cents as u64);
paying!(signed_reply, u64 => i64, |cents| cents as i64);

#[tokio::test(start_paused = true)]
async fn types_that_postcard_cannot_hold_work_from_every_node() {
    use awkward::{App, Count, Pay};
    let mut nodes = Vec::new();
    for builder in two_nodes() {
        nodes.push(builder.register(App).start().await.unwrap());
    }
    let open = Open { rest: [("a".to_owned(), json!([1]))].into() };
    let values: [Awkward; 2] = [
        ("4.50".parse().unwrap(), json!({ "a": null }), Role::Guest, open),
        (Decimal::ZERO, json!(1), Role::Member, Open::default()),
    ];
    for (at, value) in values.iter().enumerate() {
        for node in nodes.iter().cycle().skip(at).take(3) {
            let pay = node.entity::<App>("a").unwrap().ask(Pay(value.clone()));
            assert_eq!(&pay.request_id(request(&at.to_string())).await.unwrap(), value);
        }
    }
    assert_eq!(nodes[1].entity::<App>("a").unwrap().ask(Count).await.unwrap(), 2);
}

#[test]
fn json_payloads_are_stable_and_cannot_be_forged() {
    let marker = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x9c\x4e\xd1\x27\x6b\xe3\x58\xa0\x01";
    let payload = awkward::Pay(Awkward::default()).encode().unwrap();
    assert_eq!(payload, [marker, &b"\x15[\"0\",null,\"Guest\",{}]"[..]].concat());

    let forged: [u8; 32] = payload[..32].try_into().unwrap();
    assert_eq!(raw::Pay::decode(1, &raw::Pay(forged).encode().unwrap()).unwrap().0, forged);
}

#[tokio::test(start_paused = true)]
async fn reply_that_cannot_be_sent_fails_before_the_command_takes_effect() {
    use impossible::{App, Count, Pay};
    let [owner, other] = two_nodes();
    let owner = owner.register(App).start().await.unwrap().entity::<App>("a").unwrap();
    let other = other.register(App).start().await.unwrap().entity::<App>("a").unwrap();
    assert_commit_status!(other.ask(Pay(1)).await, None);
    assert_commit_status!(owner.ask(Pay(1)).request_id(request("r")).await, None);
    assert_eq!(owner.ask(Count).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn release_with_another_command_or_reply_cannot_run_beside_the_first() {
    // The follower's shapes are recorded through the owner.
    let [owner, other] = two_nodes();
    let owner = owner.start().await.unwrap();
    other.register(unsigned::App).start().await.unwrap();
    assert_eq!(owner.stored_schemas().await.unwrap().kinds(), ["app"]);

    let [first, second] = two_nodes();
    first.register(unsigned::App).start().await.unwrap();
    let parts = [r#"command "Pay" version 1"#, "u64 became i64", "#[command(version = 2"];
    assert_mentions(&refusal(second.register(signed_command::App)).await, &parts);

    let [first, second] = two_nodes();
    first.register(unsigned::App).start().await.unwrap();
    let parts = [r#"the reply to "Pay""#, "u64 became i64", "reply_version"];
    assert_mentions(&refusal(second.register(signed_reply::App)).await, &parts);
}

#[tokio::test(start_paused = true)]
async fn single_node_refuses_a_changed_command_or_reply_only_if_one_is_stored() {
    use unsigned::{App, Pay};
    let paid = |keyed: bool| async move {
        let world = World::new();
        let node = world.builder().register(App).start().await.unwrap();
        let pay = node.entity::<App>("a").unwrap().ask(Pay(1001));
        if keyed { pay.request_id(request("r")) } else { pay }.await.unwrap();
        stop(node).await;
        world
    };
    assert_eq!(run!(paid(false).await, signed_reply::Count).unwrap(), 1);
    assert_eq!(run!(paid(true).await, signed_command::Count).unwrap(), 1);
    refusal(paid(true).await.builder().register(signed_reply::App)).await;

    let world = World::new();
    run!(world, unsigned::PayLater).unwrap();
    refusal(world.builder().register(signed_command::App)).await;
}
