//! The backend on the simulated database, with Tokio's paused clock.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use duractor::{
    Env, Node, RequestId,
    config::backend::{Backend, SharedStorage},
};
use duractor_journal::{
    Journal, Member, Position, ShardId, Timestamp,
    contract::Provider,
    env::{Clock, Entropy, Offload},
};
use duractor_postgres::{
    planted::{Bug, plant},
    simulated::SimulatedDatabase,
};
use duractor_snapshot::{SnapshotStore, contract::Subject};
use futures_util::{
    FutureExt, TryStreamExt,
    future::{BoxFuture, join_all},
};
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    Add, Counter,
    common::{SHARD, batch, claim, eventually, keys::keyring, loader, nodes::*, seqs},
};

pub(crate) const URL: &str = "postgres://simulated";
const SECOND: Duration = Duration::from_secs(1);

/// A clock, entropy and blocking pool that depend only on a seed.
struct Seeded(Instant, AtomicU64);

impl Clock for Seeded {
    fn now(&self) -> Timestamp {
        Timestamp(1_800_000_000_000).plus(self.0.elapsed())
    }
}

impl Entropy for Seeded {
    fn next_u64(&self) -> u64 {
        xxh3_64_with_seed(b"", self.1.fetch_add(1, Relaxed))
    }
}

impl Offload for Seeded {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        job();
    }

    fn worker(&self, _: &str, work: BoxFuture<'static, ()>) {
        tokio::spawn(work);
    }
}

pub(crate) fn site(database: &SimulatedDatabase, seed: u64) -> Site {
    let mut site = Site::new(URL.into());
    let seeded = Arc::new(Seeded(Instant::now(), (seed << 32).into()));
    site.env.clock = seeded.clone();
    site.env.entropy = seeded.clone();
    site.env.offload = seeded;
    site.config.journal.set_backend(database.clone());
    site
}

async fn open(database: &SimulatedDatabase, shards: u16, is_encrypted: bool) -> SharedStorage {
    let loader = loader(URL).set("cluster.shards", shards.to_string());
    let mut settings = loader.set("journal.lease_ms", "3000").load().unwrap().backend_settings();
    settings.keyring = keyring(1).filter(|_| is_encrypted);
    database.open(settings, Env::production()).await.unwrap()
}

async fn join(database: &SimulatedDatabase, shards: u16, node: u32) -> SharedStorage {
    let storage = open(&database.client(node), shards, false).await;
    storage.leases.join(Member::new(node, 1), String::new()).await.unwrap();
    storage
}

struct Stores<const IS_ENCRYPTED: bool>(Mutex<SimulatedDatabase>);

impl<const IS_ENCRYPTED: bool> Stores<IS_ENCRYPTED> {
    fn database(&self) -> SimulatedDatabase {
        self.0.lock().unwrap().clone()
    }

    async fn journal(&self) -> Arc<dyn Journal> {
        let storage = open(&self.database(), 4, IS_ENCRYPTED).await;
        storage.leases.join(Member::new(1, 1), String::new()).await.unwrap();
        storage.journal
    }
}

impl<const IS_ENCRYPTED: bool> Subject for Stores<IS_ENCRYPTED> {
    fn new() -> Self {
        Self(SimulatedDatabase::new(1).into())
    }

    async fn open(&self) -> Arc<dyn SnapshotStore> {
        open(&self.database(), 1, IS_ENCRYPTED).await.snapshots
    }
}

impl<const IS_ENCRYPTED: bool> Provider for Stores<IS_ENCRYPTED> {
    const PERSISTS: bool = true;

    async fn open(&self) -> Arc<dyn Journal> {
        *self.0.lock().unwrap() = SimulatedDatabase::new(1);
        self.journal().await
    }

    async fn reopen(&self, old: Arc<dyn Journal>) -> Arc<dyn Journal> {
        old.shutdown().await;
        self.journal().await
    }

    async fn maintain(&self, journal: &Arc<dyn Journal>) {
        self.database().expire_deletions();
        journal.purger().unwrap().purge(Vec::new()).await.unwrap();
    }
}

mod journal {
    duractor_journal::journal_contract!(
        #[tokio::test(start_paused = true)]
        <super::Stores<false> as super::Subject>::new()
    );
}

mod snapshots {
    duractor_snapshot::snapshot_store_contract!(super::Stores<false>);
}

mod encrypted_journal {
    duractor_journal::journal_contract!(
        #[tokio::test(start_paused = true)]
        <super::Stores<true> as super::Subject>::new()
    );
}

mod encrypted_snapshots {
    duractor_snapshot::snapshot_store_contract!(super::Stores<true>);
}

/// Cancels the waiting commits for as long as the future is polled.
async fn cancel_waits(database: &SimulatedDatabase) {
    loop {
        sleep(Duration::from_millis(20)).await;
        database.cancel_waiting_commits();
    }
}

/// Runs three nodes through lost connections, cancelled waits and a promotion. Returns the time of
/// each reply, or the first wrong reply.
async fn drill(seed: u64) -> Result<Vec<Duration>, String> {
    let database = SimulatedDatabase::new(seed);
    let began = Instant::now();
    let site = site(&database, seed);
    let nodes = site.start_three().await;
    let faults = async {
        database.set_loss(20);
        sleep(SECOND).await;
        database.set_loss(0);
        sleep(SECOND).await;
        database.stop_standby();
        let _ = timeout(SECOND, cancel_waits(&database)).await;
        database.promote_standby();
    };
    let client = async |n: usize| {
        let counter = nodes[n % 3].entity::<Counter>(&n.to_string()).unwrap();
        let mut times = Vec::new();
        for total in 1..=30 {
            let id = RequestId::new(&total.to_string()).unwrap();
            let reply = loop {
                sleep(SECOND / 10).await;
                nodes[n % 3].check_running().map_err(|error| error.to_string())?;
                match counter.ask(Add { by: 1 }).request_id(id.clone()).await {
                    Ok(reply) => break reply,
                    Err(error) if began.elapsed() > 40 * SECOND => {
                        return Err(format!("request {total} of client {n}: {error}"));
                    }
                    Err(_) => {}
                }
            };
            if reply != total {
                return Err(format!("request {total} of client {n} got {reply}"));
            }
            times.push(began.elapsed());
        }
        Ok(times)
    };
    let ((), times) = tokio::join!(faults, join_all((0..6).map(client)));
    let has_original_lineage = nodes.iter().all(|node| node.lineage().number() == 0);
    join_all(nodes.iter().map(stop)).await;
    assert!(has_original_lineage);
    times.into_iter().collect::<Result<Vec<_>, _>>().map(|times| times.concat())
}

fn run<T>(bug: Option<Bug>, test: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    plant(bug);
    let result = runtime.enable_time().start_paused(true).build().unwrap().block_on(test);
    plant(None);
    result
}

#[test]
fn nodes_lose_nothing_in_a_failover_and_a_seed_repeats_its_run() {
    let times = run(None, drill(1)).unwrap();
    assert_eq!(run(None, drill(1)).unwrap(), times);
    assert_ne!(run(None, drill(2)).unwrap(), times);
    let error = run(Some(Bug::CancelledWaitAcknowledged), drill(1)).unwrap_err();
    assert!(error.contains("lost acknowledged writes"), "{error}");
}

/// Returns how many kinds of read show a commit that only the primary has.
async fn unreplicated_reads(crashes: bool) -> usize {
    let database = SimulatedDatabase::new(1);
    let writer = join(&database, 1, 1).await;
    let reader = join(&database, 1, 2).await;
    let epoch = claim(&writer).await;
    database.stop_standby();
    let append = writer.journal.append(batch(epoch, 0));
    sleep(SECOND / 10).await;
    if crashes {
        database.set_running(false);
        database.set_running(true);
    } else {
        database.cancel_waiting_commits();
    }
    append.await.unwrap_err();
    let mut tail = reader.journal.tail(SHARD, Position::ZERO);
    let reads = [
        tail.try_next().map(|it| it.is_ok()).boxed(),
        seqs(&writer).map(|it| it.is_ok()).boxed(),
        seqs(&reader).map(|it| it.is_ok()).boxed(),
        reader.journal.end(SHARD).map(|it| it.is_ok()).boxed(),
        reader.journal.entities(SHARD, None, 1).map(|it| it.is_ok()).boxed(),
    ];
    let reads = join_all(reads.map(|read| timeout(SECOND, read)));
    let (shown, _) = tokio::join!(reads, timeout(SECOND, cancel_waits(&database)));
    database.start_standby();
    assert_eq!(seqs(&reader).await.unwrap(), [1]);
    shown.into_iter().filter(|it| *it == Ok(true)).count()
}

#[test]
fn no_read_shows_a_commit_before_the_standby_has_it() {
    for crashes in [false, true] {
        assert_eq!(run(None, unreplicated_reads(crashes)), 0);
        assert_eq!(run(Some(Bug::UnreplicatedRead), unreplicated_reads(crashes)), 5);
    }
}

async fn ends(node: &Node) -> Vec<Position> {
    let ends = (0..6).map(|n| node.journal().end(ShardId(n)));
    join_all(ends).await.into_iter().map(Result::unwrap).collect()
}

/// Restores the database, and returns whether the terms and positions then exceed the lost ones.
async fn restore(while_running: bool) -> bool {
    let database = SimulatedDatabase::new(1);
    let site = site(&database, 1);
    let nodes = site.start_three().await;
    count_to(&nodes[0], 1).await;
    let image = database.dump();
    count_to(&nodes[0], 2).await;
    count_to(&nodes[0], 3).await;
    let lost = ends(&nodes[0]).await;
    if while_running {
        database.restore(&image);
        for node in &nodes {
            let reason = eventually("the node stops", async || node.check_running().err()).await;
            assert!(reason.to_string().contains("lost acknowledged writes"), "{reason}");
        }
        join_all(nodes.iter().map(stop)).await;
    } else {
        join_all(nodes.iter().map(stop)).await;
        database.restore(&image);
    }
    let nodes = site.start_three().await;
    let is_ahead = ends(&nodes[0]).await.iter().zip(&lost).all(|(now, lost)| now > lost);
    count_to(&nodes[1], 2).await;
    let lineage = nodes[0].lineage();
    assert!(nodes.iter().all(|node| node.lineage() == lineage));
    join_all(nodes.iter().map(stop)).await;
    is_ahead && lineage.number() > 0
}

#[test]
fn a_restore_begins_a_lineage() {
    assert!(run(None, restore(false)));
    assert!(run(None, restore(true)));
    assert!(!run(Some(Bug::RestoreUnnoticed), restore(false)));
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_found_after_another_node_has_accepted_the_timeline() {
    let database = SimulatedDatabase::new(1);
    let owner = join(&database, 1, 1).await;
    let other = join(&database, 1, 2).await;
    let epoch = claim(&owner).await;
    let image = database.dump();
    database.set_reachable(2, false);
    owner.journal.append(batch(epoch, 0)).await.unwrap();
    database.set_reachable(1, false);
    database.restore(&image);
    database.set_reachable(2, true);
    // This replaces the lost commit.
    other.journal.append(batch(claim(&other).await, 0)).await.unwrap();
    database.set_reachable(1, true);
    for node in [owner, other] {
        let reason = timeout(60 * SECOND, node.journal.stopped()).await.unwrap();
        assert!(reason.to_string().contains("lost acknowledged writes"), "{reason}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_cut_off_cannot_accept_a_timeline() {
    let database = SimulatedDatabase::new(1);
    let owner = join(&database, 1, 1).await;
    let other = join(&database, 1, 2).await;
    database.set_reachable(2, false);
    let epoch = claim(&owner).await;
    sleep(10 * SECOND).await;
    let image = database.dump();
    owner.journal.append(batch(epoch, 0)).await.unwrap();
    database.set_reachable(1, false);
    database.restore(&image);
    database.set_reachable(2, true);
    let reason = timeout(60 * SECOND, other.journal.stopped()).await.unwrap();
    assert!(reason.to_string().contains("no running node can tell"), "{reason}");
}
