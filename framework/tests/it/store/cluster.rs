//! A real client of three real nodes, over mutual TLS on loopback.

use super::*;
use crate::common::purse::{Changed, Move, Purse};

const TIMEOUT: Duration = secs(30);
const SHARDS: u16 = 2;

/// A client's imitation of one of the framework's own kinds.
struct Internal;

/// Its read-only command.
#[derive(Command)]
#[command(reply = (), name = "look")]
struct Look {}

stub_entity!(Internal, kind = "duractor.transaction", state = (), event = Changed, command = Look);

/// A client's outdated idea of a note.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Number(u8);

impl Storable for Number {
    const KIND: &'static str = "note";
}

async fn start(home: &Path) -> (Vec<(Cluster, Node)>, Client) {
    let (ca, mut seed) = (DevCa::create(home.join("ca"), "test").unwrap(), String::new());
    let mut members: Vec<(Cluster, Node)> = Vec::new();
    for number in 1..=3 {
        let dir = home.join(format!("node-{number}"));
        let settings = loopback_settings(&ca.node(number).unwrap(), SHARDS, &seed);
        let config = node_config(settings, number, &dir);
        let cluster = match number {
            1 => Cluster::bootstrap(config, Env::production()).await.unwrap(),
            _ => Cluster::start(config, Env::production()).await.unwrap(),
        };
        let builder = Node::builder(dir).cluster(&cluster).store::<Note>();
        let node = builder.register(Purse::default()).register(Counter).start().await.unwrap();
        cluster.wait_ready(TIMEOUT).await.unwrap();
        seed = cluster.address().to_owned();
        members.push((cluster, node));
    }
    let is_settled = |shard| {
        let mut groups = members.iter().map(|(cluster, _)| cluster.groups().group(ShardId(shard)));
        groups.any(|group| group.role == Role::Leader && group.voters.len() == 3 && !group.changing)
    };
    until_within(TIMEOUT, "the groups to settle", async || (0..SHARDS).all(is_settled)).await;
    let config = loopback_settings(&ca.client("web").unwrap(), SHARDS, &seed).load().unwrap();
    (members, Client::connect(config, Env::production()).await.unwrap())
}

async fn transactions(client: &Client) {
    let purse = |n: i64| client.entity::<Purse>(&n.to_string()).unwrap();
    let deposit = |n| purse(n).ask(Move { by: n }).with_generated_request_id().ack(Ack::All);
    let deposits = client.ask_all((0..8).map(deposit)).await;
    assert!(deposits.into_iter().map(|reply| reply.unwrap().unwrap()).eq(0..8));
    // Some of these pairs share a shard, and some do not. Each is sent twice.
    for n in (1..8).flat_map(|n| [n, n]) {
        let mut transfer = client.transaction().request_id(request(&format!("t-{n}")));
        let withdrawal = transfer.ask(&purse(n), Move { by: -1 });
        transfer.ask(&purse(0), Move { by: 1 });
        let replies = transfer.timeout(TIMEOUT).run().await.unwrap();
        assert_eq!(replies.reply(&withdrawal).unwrap(), Ok(n - 1));
    }

    let mut overdraft = client.transaction();
    overdraft.ask(&purse(0), Move { by: 100 });
    overdraft.ask(&purse(2), Move { by: -100 });
    let Err(TransactionError::Vetoed(veto)) = overdraft.run().await else { panic!() };
    assert_eq!(veto.reply::<Move>(), Some(Err(1)));

    let mut internal = client.transaction();
    internal.ask(&purse(0), Move { by: 100 });
    internal.ask(&client.entity::<Internal>("t").unwrap(), Look {});
    let Err(TransactionError::Failed { error, .. }) = internal.run().await else { panic!() };
    assert!(matches!(error, AskError::UnknownCommand { .. }), "{error}");
    assert_eq!(purse(0).ask(Move { by: 1 }).ack(Ack::Leader).await.unwrap(), Ok(8));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_has_stores_batches_and_transactions() {
    let home = tempfile::tempdir().unwrap();
    let (mut members, client) = start(home.path()).await;
    transactions(&client).await;

    assert_err!(client.store::<Number>().get("b").await, StoreError::Ask(AskError::Codec(_)));
    let notes = client.store::<Note>().with_timeout(TIMEOUT);
    let both = notes.transaction().with(notes.save("a", large('a', 900)));
    both.with(notes.save("b", note("b"))).commit().await.unwrap();
    let cached = notes.cached(CacheOptions::default().preload("")).await.unwrap();
    assert_eq!(cached.cache_stats().unwrap().entries, 2);

    members[0].1.erase(&EntityId::new("note", "a").unwrap()).await.unwrap();
    until_within(TIMEOUT, "the erasure", async || text(&cached, "a").await.is_none()).await;
    assert_eq!(cached.cache_stats().unwrap().invalidations, 1);

    // The key's owner dies during the upload, or just before it.
    let shard = EntityId::new("note", "b").unwrap().shard(SHARDS);
    let leads = |(cluster, _): &(Cluster, Node)| cluster.groups().group(shard).role == Role::Leader;
    let (cluster, node) = members.remove(members.iter().position(leads).unwrap_or(0));
    let save = spawn_ask(notes.save("b", large('b', 3000)));
    node.kill().await;
    cluster.shutdown().await;
    let version = save.await.unwrap().unwrap();
    let is_cached = async || cached.get("b").await.is_ok_and(|it| it.unwrap().version == version);
    until_within(TIMEOUT, "the new version", is_cached).await;
    assert!(text(&notes, "b").await.unwrap() == large('b', 3000).text);

    client.shutdown().await;
    for (cluster, node) in members {
        node.kill().await;
        cluster.shutdown().await;
    }
}

/// A replica answers stale reads from other processes while it has no owner to refer them to.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_replica_serves_stale_reads() {
    let home = tempfile::tempdir().unwrap();
    let (mut members, client) = start(home.path()).await;
    let (counter, notes) = (client.entity::<Counter>("a").unwrap(), client.store::<Note>());
    counter.ask(Add { by: 7 }).with_generated_request_id().timeout(TIMEOUT).await.unwrap();
    notes.save("a", note("kept")).timeout(TIMEOUT).await.unwrap();
    let shard = counter.id().shard(SHARDS);
    members.sort_by_key(|(cluster, _)| cluster.groups().group(shard).role == Role::Leader);
    let (cluster, node) = members.remove(0);
    for id in [counter.id().clone(), EntityId::new("note", "a").unwrap()] {
        let has_it = async || node.journal().head(&id).await.unwrap().last_seq > Seq::ZERO;
        until_within(TIMEOUT, "the replication", has_it).await;
    }
    for (cluster, node) in members {
        node.kill().await;
        cluster.shutdown().await;
    }

    assert_eq!(counter.ask(Get {}).stale().await.unwrap().reply, 7);
    assert_err!(counter.ask(Add { by: 1 }).stale().await, AskError::NotARead { .. });
    for store in [notes, node.store().unwrap()] {
        assert_eq!(text(&store.stale(), "a").await.unwrap(), "kept");
    }
    node.kill().await;
    cluster.shutdown().await;
    assert_commit_status!(counter.ask(Get {}).timeout(millis(50)).stale().await, None);
    client.shutdown().await;
}
