//! Tests of clusters whose nodes run different releases.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::time::Duration;

use duractor::{
    Context, Effect, EntitySettings, Event, EventSourced, Handle,
    cluster::{
        Cluster, ClusterError, RejectReason,
        event::{ClusterEvent, state_entity},
    },
};
use duractor_journal::{AppendBatch, Member, NewEvent, NodeId, Seq, ShardId, Term, Timestamp};

use crate::cluster_world::Place;

#[derive(duractor::Event)]
enum Sent {
    Once,
}

#[derive(duractor::Command)]
#[command(reply = ())]
struct Send;

/// Sends one letter for each command.
struct Sender;

impl EventSourced for Sender {
    const KIND: &'static str = "sender";
    type State = u64;
    type Event = Sent;
    type Commands = (Send,);

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().delivery_attempts(3)
    }

    fn apply(state: &mut u64, _: &Sent) {
        *state += 1;
    }
}

impl Handle<Send> for Sender {
    fn handle(&self, _: &u64, _: Send, _: &Context) -> Effect<Self, ()> {
        Effect::persist(Sent::Once).deliver::<Letters, Put>("box", Put).no_reply()
    }
}

#[derive(duractor::Event)]
enum Kept {
    Once,
}

#[derive(duractor::Command)]
#[command(reply = u64)]
struct Put;

#[derive(duractor::Command)]
#[command(reply = u64)]
struct Look;

/// A kind that was added in the newer release.
struct Letters;

impl EventSourced for Letters {
    const KIND: &'static str = "letters";
    type State = u64;
    type Event = Kept;
    type Commands = (Put, Look);

    fn apply(state: &mut u64, _: &Kept) {
        *state += 1;
    }
}

impl Handle<Put> for Letters {
    fn handle(&self, _: &u64, _: Put, _: &Context) -> Effect<Self, u64> {
        Effect::persist(Kept::Once).reply(|state| *state)
    }
}

impl Handle<Look> for Letters {
    fn handle(&self, state: &u64, _: Look, _: &Context) -> Effect<Self, u64> {
        Effect::reply(*state)
    }
}

async fn cluster(place: &Place, node: u32, version: &str) -> Cluster {
    let mut config = place.config(node);
    config.node.version = version.into();
    let parts = place.parts_of(config);
    let started = match node {
        1 => Cluster::bootstrap_with(parts).await,
        _ => Cluster::start_with(parts).await,
    };
    let cluster = started.unwrap();
    cluster.wait_ready(Duration::from_secs(20)).await.unwrap();
    cluster
}

/// Delivers one letter to a kind that node 1 does not know. Node 1 leads for ten minutes, and then
/// node 2, which knows the kind, takes over.
///
/// Returns the numbers of delivered and dead-lettered letters.
async fn sent_to_an_older_node(older: &str, newer: &str) -> (u64, u64) {
    let place = Place::new(1);
    let clusters = [
        cluster(&place, 1, older).await,
        cluster(&place, 2, newer).await,
        cluster(&place, 3, newer).await,
    ];
    place.settled(3).await;
    let mut nodes = vec![place.entities(&clusters[0]).register(Sender).start().await.unwrap()];
    for cluster in &clusters[1..] {
        let builder = place.entities(cluster).register(Sender).register(Letters);
        nodes.push(builder.start().await.unwrap());
    }
    clusters[0].rebalance_pause("a test").await.unwrap();
    let leads = async |node: u32| {
        let leader = || place.world.group_of(0).leader.map(|leader| leader.node.0);
        if let Some(from) = leader().filter(|leader| *leader != node) {
            clusters[from as usize - 1].hand_over(ShardId(0), NodeId(node)).await.unwrap();
        }
        place.until("the next leader", || leader() == Some(node)).await;
    };
    leads(1).await;
    nodes[0].entity::<Sender>("a").unwrap().ask(Send).await.unwrap();
    tokio::time::sleep(Duration::from_secs(600)).await;
    leads(2).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let letters = nodes[1].entity::<Letters>("box").unwrap().ask(Look).await.unwrap();
    let dead = nodes[1].entity::<Sender>("a").unwrap().pending_work().await.unwrap().dead;
    for (node, cluster) in nodes.into_iter().zip(clusters) {
        node.shutdown().await;
        cluster.shutdown().await;
    }
    (letters, dead)
}

/// Cause: a command unknown to a node counted as rejected by its receiver. Consequence: a newer
/// release's delivery was dead-lettered if the upgrade took longer than about two minutes. Fix: the
/// delivery waits for as long as the members run different releases.
#[tokio::test(start_paused = true)]
async fn delivery_waits_for_release_that_knows_it() {
    assert_eq!(sent_to_an_older_node("1.0.0", "1.1.0").await, (1, 0));
}

/// If all members run the same release, the sender learns that the delivery cannot be handled.
#[tokio::test(start_paused = true)]
async fn delivery_unknown_to_every_release_is_dead_lettered() {
    assert_eq!(sent_to_an_older_node("1.0.0", "1.0.0").await, (0, 1));
}

#[tokio::test(start_paused = true)]
async fn replication_factor_is_fixed_while_a_member_has_an_older_release() {
    let place = Place::new(1);
    let mut clusters = place.cluster(3).await;
    clusters[2].shutdown().await;
    // Let the node's last report expire, and record that it last ran a release of level 2.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let (roles, zone, rack, version, reason) = Default::default();
    let (member, weight, level) = (Member::new(3, 1), 100, 2);
    let event =
        ClusterEvent::Described { member, roles, zone, rack, version, weight, level, reason };
    let leader = &clusters[place.world.group_of(0).leader.unwrap().node.0 as usize - 1];
    let batch = AppendBatch {
        entity: state_entity(1).unwrap(),
        epoch: Term(0),
        expected_seq: Seq(leader.state().revision),
        timestamp: Timestamp(0),
        request: None,
        events: vec![NewEvent::new(event.schema().name, 1, event.encode().unwrap())],
    };
    leader.journal().append(batch).await.unwrap();

    let error = clusters[0].set_replication(5, "a test").await.unwrap_err();
    let is_older =
        matches!(error, ClusterError::Refused(RejectReason::OlderRelease { node: NodeId(3) }));
    assert!(is_older, "{error}");
    assert_eq!(clusters[0].state().level, 2);

    clusters[2] = place.start(3).await.unwrap();
    place.until("the upgrade", || clusters[0].state().members[&member].level > level).await;
    clusters[0].set_replication(5, "a test").await.unwrap();
    place.until("the new factor", || clusters[2].state().replication == 5).await;
    for cluster in clusters {
        cluster.shutdown().await;
    }
}
