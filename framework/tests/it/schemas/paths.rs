//! Tests that a value arrives unchanged on every path, or is refused on every path.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap},
    fmt::Debug,
};

use duractor::{Json, schema::SchemaFileError};
use proptest::{collection::vec, prelude::*, strategy::ValueTree, test_runner::TestRunner};
use rust_decimal::Decimal;

use super::*;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Cents(u8),
    Points(u8),
    Text(String),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Unit,
    Wide { number: u64 },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Sparse {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    first: Option<u8>,
    #[serde(flatten)]
    rest: BTreeMap<String, u8>,
}

/// Serde's data model, and the usual crates' types.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum Value {
    Unit,
    Scalars(bool, i8, i128, u128, char),
    Float(f64),
    Text(Cow<'static, str>),
    Bytes(bytes::Bytes),
    Maybe(Option<Option<()>>),
    List(Vec<Value>),
    Pairs { map: HashMap<(u8, u8), ()> },
    Decimal(Decimal),
    Uuid(uuid::Uuid),
    Json(serde_json::Value),
    Wrapped(Json<Vec<Untagged>>),
    Untagged(Untagged),
    Tagged(Tagged),
    Sparse(Sparse),
}

fn value() -> impl Strategy<Value = Value> {
    let untagged = || {
        let (cents, points) = (Untagged::Cents(1), Untagged::Points(1));
        prop_oneof![Just(cents), Just(points), ".*".prop_map(Untagged::Text)]
    };
    let leaf = prop_oneof![
        Just(Value::Unit),
        any::<(bool, i8, i128, u128, char)>()
            .prop_map(|(a, b, c, d, e)| Value::Scalars(a, b, c, d, e)),
        prop_oneof![any::<f64>(), Just(f64::INFINITY)].prop_map(Value::Float),
        Just(Value::Text(Cow::Borrowed("borrowed"))),
        vec(any::<u8>(), 0..4).prop_map(|it| Value::Bytes(it.into())),
        any::<Option<Option<()>>>().prop_map(Value::Maybe),
        any::<(u8, u8)>().prop_map(|key| Value::Pairs { map: [(key, ())].into() }),
        (any::<i64>(), 0..9_u32).prop_map(|(it, scale)| Value::Decimal(Decimal::new(it, scale))),
        any::<u128>().prop_map(|it| Value::Uuid(uuid::Uuid::from_u128(it))),
        any::<Option<i64>>().prop_map(|it| Value::Json(serde_json::json!({ "a": [it] }))),
        vec(untagged(), 0..2).prop_map(|it| Value::Wrapped(Json(it))),
        untagged().prop_map(Value::Untagged),
        Just(Value::Tagged(Tagged::Unit)),
        any::<u64>().prop_map(|number| Value::Tagged(Tagged::Wide { number })),
        any::<Option<u8>>()
            .prop_map(|first| Value::Sparse(Sparse { first, rest: [("b".into(), 1)].into() })),
    ];
    leaf.prop_recursive(2, 6, 3, |inner| vec(inner, 0..3).prop_map(Value::List))
}

commands! {
    /// Replies with what it has received.
    struct Describe { value: Value, label: Cow<'static, str> } -> String;
    /// Replies with the value at this index.
    struct Fetch(usize) -> Value;
}

#[derive(Event)]
enum Never {}

struct Echo(Vec<Value>);

impl EventSourced for Echo {
    const KIND: &'static str = "echo";
    type State = ();
    type Event = Never;
    type Commands = (Describe, Fetch);

    fn apply((): &mut (), _: &Never) {}
}

impl Handle<Describe> for Echo {
    fn handle(&self, (): &(), it: Describe, _: &Context) -> Effect<Self, String> {
        Effect::reply(format!("{:?}", (it.value, it.label)))
    }
}

impl Handle<Fetch> for Echo {
    fn handle(&self, (): &(), Fetch(at): Fetch, _: &Context) -> Effect<Self, Value> {
        Effect::reply(self.0[at].clone())
    }
}

/// Returns a command's reply from a standalone node, the owner, another node and a transaction.
async fn on_every_path<C: Command>(nodes: &[Node], command: impl Fn() -> C) -> Vec<Option<C::Reply>>
where
    Echo: Handle<C>,
{
    let mut replies = Vec::new();
    for node in nodes {
        replies.push(node.entity::<Echo>("a").unwrap().ask(command()).await.ok());
    }
    let mut transaction = nodes[0].transaction();
    let key = transaction.ask(&nodes[0].entity::<Echo>("a").unwrap(), command());
    replies.push(transaction.run().await.ok().map(|done| done.reply(&key).unwrap()));
    replies
}

/// Returns whether the value has arrived.
fn check<T: Debug>(replies: &[Option<T>], expected: &T) -> bool {
    let expected = format!("{:?}", replies[0].as_ref().map(|_| expected));
    assert!(replies.iter().all(|it| format!("{it:?}") == expected), "{expected}: {replies:?}");
    replies[0].is_some()
}

#[tokio::test(start_paused = true)]
async fn value_arrives_unchanged_or_is_refused_on_every_path() {
    let mut runner = TestRunner::deterministic();
    let mut values =
        Vec::from_iter((0..300).map(|_| value().new_tree(&mut runner).unwrap().current()));
    values.push(Value::Decimal(Decimal::new(150, 2)));
    let (mut nodes, [owner, other]) = (Vec::new(), two_nodes());
    for builder in [World::new().builder(), owner, other] {
        nodes.push(builder.register(Echo(values.clone())).start().await.unwrap());
    }
    let mut arrived = Vec::new();
    for (at, value) in values.iter().enumerate() {
        let describe = || Describe { value: value.clone(), label: Cow::Borrowed("label") };
        let expected = format!("{:?}", (value, "label"));
        arrived.push(check(&on_every_path(&nodes, describe).await, &expected));
        check(&on_every_path(&nodes, || Fetch(at)).await, value);
    }
    assert_eq!(arrived.last(), Some(&true), "a `Decimal` and a borrowed text are sent");
    assert!((200..300).contains(&arrived.iter().filter(|it| **it).count()));
    finish_all(nodes).await;
}

release!(priced, Priced = Priced { lines: Vec::new() };
    #[derive(Debug, Serialize, Deserialize)] pub struct Line { price: Option<rust_decimal::Decimal> }
    #[derive(Debug, Event)] pub struct Priced { lines: Vec<Line> });
release!(wrapped, Priced = Priced { lines: Vec::new() };
    #[derive(Debug, Serialize, Deserialize)] pub struct Line { price: Option<Json<rust_decimal::Decimal>> }
    #[derive(Debug, Event)] pub struct Priced { lines: Vec<Line> });
release!(totalled, "app", EntitySettings::default(), rust_decimal::Decimal, Paid = Paid, |_, _| ();
    #[derive(Event)] pub struct Paid;);

#[tokio::test(start_paused = true)]
async fn type_that_cannot_be_stored_is_refused_before_the_first_write() {
    let (world, dir) = (World::new(), tempfile::tempdir().unwrap());
    let started = world.builder().register(totalled::App).start().await.map(drop);
    assert_err_contains(started, "state version 1 of kind \"app\" cannot be stored");
    let file = world.builder().register(priced::App).schema_file(dir.path().join("f"));
    let error = assert_err!(file.check(), SchemaFileError::Unstorable(_));
    assert_mentions(&error.to_string(), &["event \"Priced\"", "`lines.price`", "Json<T>"]);

    let started = world.builder().register(priced::App).start().await;
    let Err(NodeError::Unstorable(error)) = started else { panic!("it was not refused") };
    let accepting = world.builder().register(priced::App).accept_shape(error.fingerprint());
    let node = accepting.start().await.unwrap();
    node.entity::<priced::App>("a").unwrap().ask(priced::Write).await.unwrap();
    stop(node).await;
    run!(world, wrapped::Write).expect("the remedy needs no new version");
}
