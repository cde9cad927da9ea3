//! Tests that the turns of a rate keep opening as cluster level 10 stores them, and that calls with a
//! limit run below that level.

use std::{path::Path, time::Duration};

use duractor::{
    activity::{ActivityError, ActivitySettings, Attempt, Finished, Limit},
    cluster::Cluster,
    prelude::*,
};
use futures_util::future::join_all;

use super::{
    B8B50E1,
    app::{App, Mode, SEGMENT_BYTES, TIMEOUT},
    member_dir, shut_down, unpack_fixture, until,
    waiters::unpack,
};

#[derive(Event)]
struct Mailed;

#[derive(Command)]
#[command(reply = ())]
struct Mail;

struct User;

#[entity(kind = "user")]
impl User {
    fn apply((): &mut (), _: &Mailed) {}

    #[command]
    fn notify() -> Effect<Self, ()> {
        Effect::reply(()).call(Mail)
    }

    #[handle]
    fn mailed(_: Finished<Mail>) {}
}

/// Lets each user get one mail a day.
fn daily(node: NodeBuilder) -> NodeBuilder {
    let limit = Limit::default().rate(1, Duration::from_hours(24));
    let mail = async |_: Mail, _: Attempt| Ok::<_, ActivityError>(());
    node.register(User).activity(ActivitySettings::default().limit_per_key(limit), mail)
}

async fn start(root: &Path, mode: Mode) -> Node {
    let mut config = duractor::config::Config::default();
    config.log.segment_bytes = SEGMENT_BYTES;
    daily(Node::builder(root).storage(&config).env(App::new(mode).0.env)).start().await.unwrap()
}

async fn pending(node: &Node, key: &str) -> usize {
    node.entity::<User>(key).unwrap().pending_work().await.unwrap().calls.len()
}

/// Makes a call for each user, and waits until that of the last one has ended.
async fn notify(node: &Node, keys: &[&str]) {
    for key in keys {
        node.entity::<User>(key).unwrap().notify().await.unwrap();
    }
    until("the call has ended", async || pending(node, keys[keys.len() - 1]).await == 0).await;
}

pub(super) async fn write(root: &Path) {
    let node = start(root, Mode::Write).await;
    notify(&node, &["ada"]).await;
    node.shutdown().await;
}

#[tokio::test]
async fn stored_turn_still_counts() {
    let root = unpack("turns.bin");
    let node = start(root.path(), Mode::Read).await;
    notify(&node, &["ada", "bob"]).await;
    notify(&node, &["eve"]).await;
    assert_eq!(pending(&node, "ada").await, 1);
    node.shutdown().await;
}

/// The member that is down keeps the cluster below level 10.
#[tokio::test]
async fn node_applies_a_limit_alone_while_a_member_is_older() {
    let (root, (app, _activity)) = (unpack_fixture(&B8B50E1), App::new(Mode::Read));
    let start = async |number| {
        let dir = member_dir(root.path(), number);
        let cluster = Cluster::start_with(app.member(&dir, number)).await.unwrap();
        cluster.wait_ready(TIMEOUT).await.unwrap();
        daily(app.node(&dir)).cluster(&cluster).start().await.unwrap()
    };
    let nodes = join_all([1, 2].map(start)).await;
    let is_older = async || nodes.iter().all(|node| node.check_level(10).is_err());
    until("the level is known", is_older).await;
    notify(&nodes[0], &["ada"]).await;
    notify(&nodes[0], &["ada", "bob"]).await;
    assert_eq!(pending(&nodes[0], "ada").await, 1);
    shut_down(&nodes).await;
}
