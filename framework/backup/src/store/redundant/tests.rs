//! Tests of the redundant store on locations that fail in every way.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use futures_util::{StreamExt, TryFutureExt, TryStreamExt, future::join_all};
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::store::{MemoryStore, is_permanent};

/// Random numbers that a seed determines.
struct Dice(u64, AtomicU64);

impl duractor_journal::env::Entropy for Dice {
    fn next_u64(&self) -> u64 {
        xxh3_64_with_seed(&self.1.fetch_add(1, Relaxed).to_le_bytes(), self.0)
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Link {
    #[default]
    Up,
    Down,
    Hanging,
}

/// One client's connection to a location.
struct Remote {
    objects: MemoryStore,
    link: Arc<Mutex<Link>>,
    env: Env,
    /// The percentage of requests that fail, possibly after taking effect.
    failures: u64,
}

impl Remote {
    fn send<'a, T: Send + 'a>(
        &self,
        request: impl FnOnce() -> StoreFuture<'a, T> + Send + 'a,
    ) -> StoreFuture<'a, T> {
        let link = *self.link.lock();
        let [delay_ms, luck] = [20, 100].map(|end| self.env.entropy.next_u64() % end);
        let fails = luck < self.failures;
        Box::pin(async move {
            sleep(Duration::from_millis(if link == Link::Hanging { 30_000 } else { delay_ms }))
                .await;
            let failed = StoreError("503".into());
            if link != Link::Up || fails && luck % 2 == 0 {
                return Err(failed);
            }
            let answer = request().await;
            if fails { Err(failed) } else { answer }
        })
    }
}

impl Store for Remote {
    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>> {
        self.send(|| self.objects.get(name))
    }

    fn size<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<u64>> {
        self.send(|| self.objects.size(name))
    }

    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, ()> {
        self.send(|| self.objects.put(name, contents))
    }

    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, bool> {
        self.send(|| self.objects.create(name, contents))
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        self.send(|| self.objects.delete(names))
    }

    fn list(&self, dir: &str, after: &str) -> BoxStream<'static, Answer<String>> {
        let listed = self.send(|| async { Ok(()) }.boxed());
        let names = self.objects.list(dir, after);
        listed.map_ok(|()| names).try_flatten_stream().boxed()
    }
}

#[derive(Clone)]
struct Archive {
    stores: Vec<MemoryStore>,
    links: Vec<Arc<Mutex<Link>>>,
    parity: usize,
    env: Env,
}

impl Archive {
    fn new(count: usize, parity: usize, seed: u64) -> Self {
        let env = Env { entropy: Arc::new(Dice(seed, AtomicU64::new(0))), ..Env::production() };
        let stores = (0..count).map(|_| MemoryStore::default()).collect();
        Self { stores, links: (0..count).map(|_| Arc::default()).collect(), parity, env }
    }

    fn flaky_client(&self, failures: u64) -> Redundant {
        let stores = self.stores.iter().zip(&self.links).enumerate().map(|(n, (objects, link))| {
            let env = self.env.clone();
            let remote = Remote { objects: objects.clone(), link: link.clone(), env, failures };
            (format!("L{n}"), Arc::new(remote) as Arc<dyn Store>)
        });
        Redundant::new(stores.collect(), self.parity, self.env.clone()).unwrap()
    }

    fn client(&self) -> Redundant {
        self.flaky_client(0)
    }

    /// Sets the state of some links, and restores all others.
    fn cut(&self, which: &[usize], state: Link) {
        for (n, link) in self.links.iter().enumerate() {
            *link.lock() = if which.contains(&n) { state } else { Link::Up };
        }
    }

    fn has(&self, index: usize, name: &str) -> bool {
        self.stores[index].objects().contains_key(name)
    }
}

const NAMES: [&str; 3] = ["data/1", "manifests/1", "head"];

fn contents(size: usize) -> Bytes {
    (0..size).map(|n| (n * 7 + n / 251) as u8).collect()
}

async fn fill(store: &Redundant) {
    store.put(NAMES[0], contents(1000)).await.unwrap();
    assert!(store.create(NAMES[1], contents(1000)).await.unwrap());
    store.put(NAMES[2], contents(1000)).await.unwrap();
}

async fn list(store: &Redundant, dir: &str) -> Answer<Vec<String>> {
    store.list(dir, "").try_collect().await
}

async fn repair_all(store: &Redundant) {
    while store.repair_next(&|_| true, &mut Stalled::default()).await.unwrap().is_some() {}
}

#[test]
fn fragments_match_golden_bytes() {
    let hex = |bytes: &Bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let layout = Layout { locations: 6, parity: 2 };
    let write = Write { version: 1, id: 2, size: 200, is_sharded: true };
    let mut stored = fragment::split("data/1", layout, write, contents(200)).unwrap();
    stored.push(Fragment::whole(layout, 0, 3, vec![5].into()).encode(names::LAYOUT));
    let golden = include_str!("../../../tests/golden/fragments-1.txt");
    assert_eq!(stored.iter().map(|it| hex(it) + "\n").collect::<String>(), golden);
    let ahead = Fragment::whole(Layout { locations: 2, parity: 1 }, 0, 3, vec![1, 1].into());
    let mark = ahead.encode(names::LAYOUT);
    assert_eq!(hex(&mark) + "\n", include_str!("../../../tests/golden/fragments-2.txt"));
    assert_eq!(Fragment::decode(names::LAYOUT, &mark), Ok(ahead));
    for fragment in &stored {
        fragment::fuzz(&fragment[8..fragment.len() - 8]);
    }
    for size in [257, u64::MAX] {
        let shard = Fragment::decode("data/1", &stored[0]).unwrap();
        let inflated = Fragment { write: Write { size, ..write }, ..shard }.encode("a");
        assert_eq!(Fragment::decode("a", &inflated), Err(fragment::Flaw::Damaged));
    }
}

#[tokio::test(start_paused = true)]
async fn objects_of_any_size_are_rebuilt() {
    for (count, parity) in [(2, 1), (3, 1), (3, 2), (4, 2), (16, 5)] {
        let archive = Archive::new(count, parity, 0);
        for size in [0, 1, 128, 129, 5000] {
            let name = format!("data/{size}");
            archive.client().put(&name, contents(size)).await.unwrap();
            archive.stores[..parity].iter().for_each(|it| drop(it.objects().remove(&name)));
            assert_eq!(archive.client().get(&name).await.unwrap(), Some(contents(size)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn read_back_needs_both_mirrors_intact() {
    let archive = Archive::new(2, 1, 0);
    let store = archive.client();
    fill(&store).await;
    assert_eq!(store.confirming().get(NAMES[0]).await, Ok(Some(contents(1000))));
    archive.stores[1].objects().insert(NAMES[0].into(), contents(5));
    let StoreError(reason) = store.confirming().get(NAMES[0]).await.unwrap_err();
    assert!(reason.starts_with("too few locations kept the object"), "{reason}");
    assert_eq!(store.get(NAMES[0]).await, Ok(Some(contents(1000))));
}

#[tokio::test(start_paused = true)]
async fn any_two_of_six_can_be_down_emptied_or_corrupted() {
    let pairs = (0..6).flat_map(|a| (0..a).map(move |b| [a, b]));
    for (pair, faults) in pairs.flat_map(|pair| (0..9).map(move |it| (pair, [it / 3, it % 3]))) {
        let archive = Archive::new(6, 2, 0);
        fill(&archive.client()).await;
        let intact: Vec<_> = archive.stores.iter().map(|it| it.objects().clone()).collect();
        for (index, fault) in pair.into_iter().zip(faults) {
            let mut objects = archive.stores[index].objects();
            match fault {
                0 => *archive.links[index].lock() = Link::Down,
                1 => objects.clear(),
                _ => objects.values_mut().for_each(|it| *it = it.slice(1..)),
            }
        }
        let store = archive.client();
        for name in NAMES {
            assert_eq!(store.get(name).await.unwrap(), Some(contents(1000)), "{pair:?} {faults:?}");
        }
        let found = store.redundancy().await.unwrap();
        assert_eq!((found.spare_locations, found.faults.len()), (0, 2), "{found}");
        assert!(pair.iter().all(|n| found.to_string().contains(&format!("L{n} "))), "{found}");
        assert!(!store.create(NAMES[1], contents(1)).await.unwrap());
        assert!(store.create("manifests/2", contents(1)).await.unwrap());
        assert_eq!(list(&store, "manifests").await.unwrap().len(), 2);
        store.delete(vec!["manifests/2".into()]).await.unwrap();

        archive.cut(&[], Link::Up);
        assert!(store.inspect().await.unwrap());
        repair_all(&store).await;
        assert!(archive.stores.iter().zip(&intact).all(|(now, before)| *now.objects() == *before));
        assert_eq!(store.redundancy().await.unwrap().spare_locations, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn unreachable_locations_are_not_empty() {
    let archive = Archive::new(6, 2, 0);
    archive.cut(&[0], Link::Down);
    assert!(archive.client().get("head").await.is_err(), "it may have the only marks");
    archive.cut(&[], Link::Up);
    let store = archive.client();
    fill(&store).await;
    archive.cut(&[0, 1, 2], Link::Down);
    assert!(store.get(NAMES[0]).await.unwrap_err().0.contains("L2: 503"));
    assert!(store.put("data/2", contents(1)).await.is_err());
    assert!(store.create("manifests/2", contents(1)).await.is_err());
    archive.cut(&[0, 1, 2, 3], Link::Down);
    assert!(list(&store, "manifests").await.is_err());
    assert!(store.get("data/3").await.is_err() && store.size("data/3").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn hanging_locations_delay_one_request() {
    let archive = Archive::new(6, 2, 0);
    let store = archive.client();
    store.init().await.unwrap();
    archive.cut(&[0, 3], Link::Hanging);
    let began = Instant::now();
    fill(&store).await;
    assert_eq!(list(&store, "data").await.unwrap(), ["data/1"]);
    assert!(began.elapsed() < 2 * GRACE);
}

#[tokio::test(start_paused = true)]
async fn stale_location_neither_wins_nor_is_forgotten() {
    let archive = Archive::new(3, 2, 0);
    fill(&archive.client()).await;
    archive.cut(&[0], Link::Down);
    let store = archive.client();
    store.put("head", contents(2)).await.unwrap();
    store.delete(vec![NAMES[0].into()]).await.unwrap();
    assert!(list(&store.everywhere(), "data").await.is_err());
    assert!(store.everywhere().delete(vec![NAMES[0].into()]).await.is_err());

    archive.cut(&[1], Link::Down);
    let store = archive.client();
    assert_eq!(store.get("head").await.unwrap(), Some(contents(2)));
    assert_eq!(list(&store, "data").await.unwrap(), [NAMES[0]]);
}

#[tokio::test(start_paused = true)]
async fn interrupted_conditional_write_is_completed_with_two_locations_down() {
    let archive = Archive::new(6, 2, 0);
    fill(&archive.client()).await;
    archive.stores[1..].iter().for_each(|it| drop(it.objects().remove(NAMES[1])));
    archive.cut(&[4, 5], Link::Down);
    assert_eq!(archive.client().read_only().get(NAMES[1]).await.unwrap(), Some(contents(1000)));
    assert!(!archive.has(1, NAMES[1]));
    assert!(!archive.client().create(NAMES[1], contents(1)).await.unwrap());
    archive.cut(&[0, 1], Link::Down);
    assert_eq!(archive.client().get(NAMES[1]).await.unwrap(), Some(contents(1000)));
}

/// Each writer sees other locations, loses requests and replies, and may crash at any moment.
#[tokio::test(start_paused = true)]
async fn two_writers_never_both_win() {
    let mut winners = 0;
    for seed in 0..600 {
        let (count, parity) = [(6, 2), (4, 3), (3, 1), (2, 1)][seed as usize % 4];
        let archive = Archive::new(count, parity, seed);
        archive.client().init().await.unwrap();
        let below = |end: u64| archive.env.entropy.next_u64() % end;
        let write = async |writer: usize| {
            let view = Archive { links: Archive::new(count, parity, 0).links, ..archive.clone() };
            let store = view.flaky_client(below(3) * 10).by_majority();
            view.cut(&[0; 2].map(|_| below(2 * count as u64) as usize), Link::Down);
            sleep(Duration::from_millis(below(30))).await;
            let life = Duration::from_millis(below(300));
            let created = timeout(life, store.create(NAMES[1], contents(writer))).await;
            let read = store.get(NAMES[1]).await.ok().flatten();
            (created == Ok(Ok(true)), read)
        };
        let outcomes = join_all([0, 1, 2].map(write)).await;
        let stored = archive.client().get(NAMES[1]).await.expect("all locations can decide");
        for (writer, (has_won, read)) in outcomes.into_iter().enumerate() {
            assert!(!has_won || stored == Some(contents(writer)), "seed {seed}");
            assert!(read.is_none() || read == stored, "seed {seed}");
            winners += usize::from(has_won);
        }
    }
    assert!(winners > 100, "{winners}");
}

/// If each of two writers reaches only its own mirror, the list is refused afterwards.
#[tokio::test(start_paused = true)]
async fn two_mirrors_never_mix_two_winners() {
    let (mut winners, mut refusals) = (0, 0);
    for seed in 0..400 {
        let archive = Archive::new(2, 1, seed);
        archive.client().init().await.unwrap();
        let below = |end: u64| archive.env.entropy.next_u64() % end;
        let write = async |writer: usize| {
            let view = Archive { links: Archive::new(2, 1, 0).links, ..archive.clone() };
            let store = view.flaky_client(below(3) * 10);
            view.cut(&[below(4) as usize], Link::Down);
            sleep(Duration::from_millis(below(30))).await;
            let life = Duration::from_millis(below(300));
            timeout(life, store.create(NAMES[1], contents(writer))).await == Ok(Ok(true))
        };
        let outcomes = join_all([0, 1, 2].map(write)).await;
        match archive.client().get(NAMES[1]).await {
            Ok(stored) => {
                for writer in (0..3).filter(|writer| outcomes[*writer]) {
                    assert_eq!(stored, Some(contents(writer)), "seed {seed}");
                    winners += 1;
                }
            }
            Err(StoreError(reason)) => {
                assert!(reason.contains("continued without the other"), "seed {seed}: {reason}");
                refusals += 1;
            }
        }
    }
    assert!(winners > 100 && refusals > 10, "{winners} winners, {refusals} refusals");
}

#[tokio::test(start_paused = true)]
async fn mirror_that_is_behind_does_not_continue_alone() {
    let archive = Archive::new(2, 1, 0);
    let store = archive.client();
    store.init().await.unwrap();
    let lose = async |index| {
        archive.cut(&[index], Link::Down);
        sleep(Redundant::MAX_SKIP).await;
    };
    lose(0).await;
    fill(&store).await;
    let mark = archive.stores[1].objects()[names::LAYOUT].clone();
    assert_eq!(Fragment::decode(names::LAYOUT, &mark).unwrap().body, [1, 1][..]);
    lose(1).await;
    let StoreError(reason) = store.create(NAMES[1], contents(1)).await.unwrap_err();
    assert!(reason.contains("only the lost mirror"), "{reason}");
    assert!(store.get(NAMES[0]).await.is_err(), "the object is not lost");

    archive.cut(&[], Link::Up);
    assert!(store.inspect().await.unwrap());
    store.survey("", "", &|name| name != names::LAYOUT).await.unwrap();
    repair_all(&store).await;
    store.mark_level().await.unwrap();
    lose(1).await;
    assert!(store.create("manifests/2", contents(1)).await.unwrap());
    assert_eq!(store.get(NAMES[0]).await.unwrap(), Some(contents(1000)));
}

#[tokio::test(start_paused = true)]
async fn least_redundant_objects_are_repaired_first() {
    let archive = Archive::new(6, 2, 0);
    let store = archive.client();
    for (name, lost) in [("data/1", 5..6), ("data/2", 0..2), ("data/3", 0..1), ("data/4", 0..3)] {
        store.put(name, contents(1000)).await.unwrap();
        archive.stores[lost].iter().for_each(|it| drop(it.objects().remove(name)));
    }
    let is_needed = |name: &str| name < "data/3";
    store.survey("data", "", &is_needed).await.unwrap();
    let mut stalled = Stalled::default();
    for spare in [0, 1] {
        assert_eq!(store.redundancy().await.unwrap().spare_locations, spare);
        assert!(!archive.has(5, "data/1"));
        assert!(store.repair_next(&is_needed, &mut stalled).await.unwrap() > Some(1000));
    }
    assert!(archive.has(5, "data/1") && !archive.has(0, "data/3") && !store.has_findings());
}

#[tokio::test(start_paused = true)]
async fn wrong_lists_are_refused_and_change_nothing() {
    let archive = Archive::new(3, 1, 0);
    fill(&archive.client()).await;
    let plain = MemoryStore::default();
    plain.put("head", crate::format::envelope::seal("head", b"{}", None).unwrap()).await.unwrap();
    let with = |stores: [&MemoryStore; 3]| Archive {
        stores: stores.map(Clone::clone).into(),
        ..archive.clone()
    };
    let [a, b, c] = [0, 1, 2].map(|n| &archive.stores[n]);
    let empty = [MemoryStore::default(), MemoryStore::default()];
    for (wrong, cause) in [
        (with([b, a, c]), "location 2 of the list, but is now number 1"),
        (Archive { parity: 2, ..archive.clone() }, "3 locations with parity=1"),
        (with([&plain, &empty[0], &empty[1]]), "backups of its own"),
    ] {
        let StoreError(reason) = wrong.client().put("head", contents(1)).await.unwrap_err();
        assert!(reason.contains(cause) && is_permanent(&reason), "{reason}");
    }
    assert!(empty.iter().all(|it| it.objects().is_empty()));

    let other = MemoryStore::default();
    let mark = Fragment::whole(archive.client().layout(), 0, 7, vec![2].into());
    other.put(names::LAYOUT, mark.encode(names::LAYOUT)).await.unwrap();
    for (wrong, cause) in [(with([a, b, &other]), "another list"), (with([a, b, a]), "number 3")] {
        let store = wrong.client();
        store.put("head", contents(2)).await.unwrap();
        assert!(store.redundancy().await.unwrap().faults[0].contains(cause));
    }
    assert_eq!(other.objects().len(), 1);
}

/// Such a read sees the object in only some locations, as after an interrupted conditional write.
#[tokio::test(start_paused = true)]
async fn read_during_which_the_locations_are_emptied_does_not_restore_the_object() {
    for seed in 0..200 {
        let archive = Archive::new(6, 2, seed);
        let client = archive.flaky_client(0);
        assert!(client.create(NAMES[1], Bytes::from_static(b"old")).await.unwrap());
        let empty = async {
            sleep(Duration::from_millis(seed % 20)).await;
            archive.stores.iter().for_each(|store| store.objects().clear());
        };
        tokio::join!(client.get(NAMES[1]), empty).0.unwrap();
        assert!(!(0..6).any(|at| archive.has(at, NAMES[1])), "seed {seed}");
    }
}

/// The leader reported two spare locations for an object that another node had written to five.
#[tokio::test(start_paused = true)]
async fn location_that_only_the_writer_skips_is_repaired_without_a_listing() {
    let archive = Archive::new(6, 2, 0);
    let (leader, writer) = (archive.client(), archive.client());
    leader.init().await.unwrap();
    archive.cut(&[5], Link::Down);
    writer.inspect().await.unwrap();
    archive.cut(&[], Link::Up);
    writer.put("data/1", "contents".into()).await.unwrap();
    assert!(!archive.has(5, "data/1"));

    leader.note_lacking("data/1", writer.take_lacking("data/1"));
    assert_eq!(leader.redundancy().await.unwrap().spare_locations, 1);
    leader.repair_next(&|_| true, &mut Stalled::default()).await.unwrap();
    assert!(archive.has(5, "data/1") && !leader.has_findings());
}

/// A restore failed because it took the manifest that it had just listed for a lost one.
#[tokio::test(start_paused = true)]
async fn listed_manifest_is_not_missing_while_its_only_location_fails() {
    let name = names::manifest(1);
    for (link, is_read_only) in [(Link::Down, true), (Link::Hanging, true), (Link::Down, false)] {
        let archive = Archive::new(6, 2, 0);
        assert!(archive.client().create(&name, contents(1)).await.unwrap());
        archive.stores[1..].iter().for_each(|it| drop(it.objects().remove(&name)));
        let store = if is_read_only { archive.client().read_only() } else { archive.client() };
        assert_eq!(list(&store, names::MANIFESTS).await.unwrap().len(), 1);
        archive.cut(&[0], link);
        assert!(store.get(&name).await.unwrap_err().0.contains("L0: "));
        assert_eq!(store.get(&names::manifest(2)).await, Ok(None));
        if !is_read_only {
            list(&store.undisturbed(), names::MANIFESTS).await.unwrap();
            assert!(store.get(&name).await.is_err(), "another reader's listing changes nothing");
        }

        // A reader that begins again does not need that location.
        assert!(list(&store, names::MANIFESTS).await.unwrap().is_empty());
        assert_eq!(store.get(&name).await, Ok(None));
    }
}
