//! Tests that a release cannot strand data by changing a name or a query.

use duractor::{
    entity,
    projection::{Batch, ProjectionSpec, Sink, SinkError, Worker},
    query::EventQuery,
    schema::{SchemaFileError, StoredName},
};

use super::*;

#[derive(Event)]
struct Paid;

#[derive(Event)]
struct Settled;

/// Defines a kind with one event, and a command that sets a reminder for another.
macro_rules! release_of {
    ($name:ident, $kind:literal, $event:ident, $method:ident, $command:ident) => {
        mod $name {
            use super::*;

            pub(super) struct App;

            #[entity(kind = $kind)]
            impl App {
                fn apply(sum: &mut u64, _: &$event) {
                    *sum += 1;
                }

                #[command]
                pub(super) fn pay(_: &u64) -> Effect<Self, u64> {
                    Self::persist($event).remind_after("r", secs(3600), $command {}).reply(|it| *it)
                }

                #[command]
                fn $method(_: &u64) -> Effect<Self, ()> {
                    Effect::reply(())
                }
            }
        }
    };
}

release_of!(first, "account", Paid, expire, Expire);
release_of!(kind, "wallet", Settled, expire, Expire);
release_of!(event, "account", Settled, expire, Expire);
release_of!(command, "account", Paid, lapse, Lapse);

struct Mailer;

impl<V: Send + 'static> Sink<V> for Mailer {
    async fn apply(&self, _: Batch<V>, _: &Worker) -> Result<(), SinkError> {
        Ok(())
    }
}

fn mailer(node: NodeBuilder, name: &'static str, prefix: &str, version: u32) -> NodeBuilder {
    let query = EventQuery::of::<first::App>().key_prefix(prefix);
    node.register(first::App).project(ProjectionSpec::new(name, query, Mailer).version(version))
}

fn first(node: NodeBuilder) -> NodeBuilder {
    mailer(node, "mails", "a", 1)
}

/// A data directory. A failed start shuts the journal down, and an in-memory one cannot reopen.
struct Dir(tempfile::TempDir);

impl Dir {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn builder(&self) -> NodeBuilder {
        Node::builder(self.0.path()).shards(1)
    }
}

type Release = fn(NodeBuilder) -> NodeBuilder;

/// Returns the names for which a release is refused.
async fn missing(builder: NodeBuilder) -> Vec<StoredName> {
    match builder.start().await {
        Ok(node) => {
            node.shutdown().await;
            Vec::new()
        }
        Err(NodeError::MissingNames { names }) => names,
        Err(error) => panic!("{error}"),
    }
}

/// Runs the first release, and returns the number of payments.
async fn pay(world: &Dir) -> u64 {
    let node = first(world.builder()).start().await.unwrap();
    let sum = node.entity::<first::App>("a").unwrap().ask(first::Pay {}).await.unwrap();
    node.shutdown().await;
    sum
}

#[tokio::test]
async fn rename_is_refused_by_the_node_and_the_file_until_the_name_is_retired() {
    let renames: [(Release, _); 4] = [
        (|node| node.register(kind::App), StoredName::kind("account")),
        (|node| node.register(event::App), StoredName::event("account", "Paid")),
        (|node| node.register(command::App), StoredName::command("account", "Expire")),
        (|node| mailer(node, "letters", "a", 1), StoredName::projection("mails")),
    ];
    for (second, name) in renames {
        let world = Dir::new();
        assert_eq!(missing(first(world.builder())).await, []);
        assert_eq!(missing(second(world.builder())).await, [], "nothing is stored: {name}");

        let world = Dir::new();
        pay(&world).await;
        for _ in 0..2 {
            assert_eq!(missing(second(world.builder())).await, std::slice::from_ref(&name));
        }
        assert_eq!(missing(second(world.builder()).retire(name.clone())).await, []);
        assert_eq!(missing(second(world.builder())).await, [], "the cluster remembers: {name}");
        assert_eq!(pay(&world).await, 2, "a rollback finds its data: {name}");

        let dir = tempfile::tempdir().unwrap();
        let check = |node: NodeBuilder| node.schema_file(dir.path().join("f")).update(true).check();
        check(first(world.builder())).unwrap();
        let second = || second(world.builder()).retire(StoredName::projection("mails"));
        if name != StoredName::projection("mails") {
            let error = assert_err!(check(second()), SchemaFileError::MissingNames { .. });
            assert_mentions(&error.to_string(), &[&name.to_string(), "retire(StoredName::"]);
        }
        check(second().retire(name)).unwrap();
        check(second()).unwrap();
    }
}

#[tokio::test]
async fn name_that_a_rollback_has_brought_back_is_protected_again() {
    let (world, mails) = (Dir::new(), StoredName::projection("mails"));
    pay(&world).await;
    assert_eq!(missing(world.builder().register(first::App).retire(mails.clone())).await, []);
    pay(&world).await;
    assert_eq!(missing(mailer(world.builder(), "letters", "a", 1)).await, [mails]);
}

#[tokio::test]
async fn other_query_needs_a_new_version() {
    let world = Dir::new();
    pay(&world).await;
    let text = refusal(mailer(world.builder(), "mails", "", 1)).await;
    assert_mentions(&text, &["projection \"mails\"", "prefix a", "raise the projection's version"]);
    assert_eq!(missing(mailer(world.builder(), "mails", "", 2)).await, []);
    assert_eq!(pay(&world).await, 2);
}

/// Defines a kind whose command `post` has this effect, and which has these other methods.
macro_rules! poster {
    ($name:ident, $effect:expr, $($method:tt)*) => {
        mod $name {
            use super::*;

            pub(super) struct App;

            #[entity(kind = "poster")]
            impl App {
                fn apply((): &mut (), _: &Paid) {}

                #[command]
                pub(super) fn post() -> Effect<Self, ()> {
                    $effect
                }

                $($method)*
            }
        }
    };
}

poster!(silent, Effect::reply(()),);
poster!(
    asking,
    Effect::ask::<first::App, _, _>("a", first::Pay {}),
    #[handle]
    fn paid(_: duractor::entities::Answered<Post, first::Pay>) {}
);

#[tokio::test]
async fn handler_of_an_answer_is_removed_only_if_it_is_retired_or_by_a_rollback() {
    let name = StoredName::command("poster", "Pay#answers#Post");
    for has_run_before in [false, true] {
        let world = Dir::new();
        let silent = || world.builder().register(silent::App);
        if has_run_before {
            assert_eq!(missing(silent()).await, []);
        }
        // The ask stays pending, because its receiver is not registered.
        let node = world.builder().register(asking::App).start().await.unwrap();
        node.entity::<asking::App>("a").unwrap().tell(asking::Post {}).unwrap();
        let poster = node.entity::<asking::App>("a").unwrap();
        assert_eq!(poster.pending_work().await.unwrap().deliveries.len(), 1);
        node.shutdown().await;

        let refused = std::slice::from_ref(&name);
        assert_eq!(missing(silent()).await, if has_run_before { &[] } else { refused });
        assert_eq!(missing(silent().register(first::App)).await, refused);
        assert_eq!(missing(silent().register(first::App).retire(name.clone())).await, []);
    }
}
