//! An object store that is slow and fails. A failed write may take effect, also much later.
//!
//! A bucket can hold several redundant locations. Each name then ends with `@` and its location's
//! number.

use std::ops::DerefMut;

use bytes::Bytes;
use duractor_backup::{
    Location,
    store::{MemoryStore, Store, StoreError, StoreFuture},
};
use futures_util::{
    TryFutureExt,
    stream::{self, BoxStream},
};
use xxhash_rust::xxh3::xxh3_64;

use super::run::Run;
use crate::scenarios::prelude::*;

/// The longest delay of a write that takes effect after it has failed.
const LATEST_MS: u64 = 1_500;
pub(crate) const LOCATIONS: usize = 6;
pub(crate) const PARITY: usize = 2;

/// Returns the location of an object in a redundant bucket.
pub(crate) fn location_of(name: &str) -> usize {
    name.split(['@', '#']).nth(1).and_then(|it| it.parse().ok()).unwrap_or(LOCATIONS)
}

pub(crate) struct Bucket {
    run: Arc<Run>,
    objects: MemoryStore,
    state: Mutex<State>,
}

struct State {
    rng: Rng,
    latency_ms: u64,
    failure_rate: f64,
    /// The fraction of writes that are acknowledged, but stored without their first byte.
    damage_rate: f64,
    down_until: Instant,
    /// Whether this is a shared directory, which looks empty while it is not mounted.
    is_share: bool,
    /// The redundant locations that are down.
    disconnected: Vec<usize>,
}

impl Bucket {
    /// Creates an empty bucket that answers quickly.
    pub(crate) fn new(run: &Arc<Run>, rng: &mut Rng) -> Arc<Self> {
        let down_until = Instant::now();
        let state = State {
            rng: rng.fork(),
            latency_ms: 2,
            failure_rate: 0.0,
            damage_rate: 0.0,
            down_until,
            is_share: false,
            disconnected: Vec::new(),
        };
        let objects = MemoryStore::default();
        Arc::new(Self { run: run.clone(), objects, state: Mutex::new(state) })
    }

    /// Returns a new bucket with the objects that this one has now.
    pub(crate) fn copy(&self, rng: &mut Rng) -> Arc<Self> {
        let copy = Self::new(&self.run, rng);
        copy.objects.objects().clone_from(&self.objects.objects());
        copy
    }

    /// Sets the longest time that a request takes, and the fraction that fails. Ends an outage.
    pub(crate) fn behave(&self, latency_ms: u64, failure_rate: f64) {
        let mut state = self.state.lock();
        (state.latency_ms, state.failure_rate) = (latency_ms, failure_rate);
        state.down_until = Instant::now();
    }

    pub(crate) fn damage_writes(&self, rate: f64) {
        self.state.lock().damage_rate = rate;
    }

    pub(crate) fn fail_for(&self, time: Duration) {
        self.state.lock().down_until = Instant::now() + time;
    }

    /// Takes some redundant locations down, and brings all others back.
    pub(crate) fn disconnect(&self, locations: &[usize]) {
        self.state.lock().disconnected = locations.to_vec();
    }

    pub(crate) fn make_share(&self) {
        self.state.lock().is_share = true;
    }

    /// Returns the objects, which an operator can read and change behind the nodes' backs.
    pub(crate) fn objects(&self) -> impl DerefMut<Target = BTreeMap<String, Bytes>> {
        self.objects.objects()
    }

    /// Returns a location for a tool, which has the operator's keys.
    pub(crate) fn for_tool(self: &Arc<Self>, env: Env) -> Location {
        self.location(None, self.backup_layout(), self.run.keyring(&env), env)
    }

    /// Returns a location for a node. It sends no more requests once the process has ended.
    pub(crate) fn for_node(self: &Arc<Self>, process: &Arc<Process>, node: &Node) -> Location {
        self.location(Some(process), self.backup_layout(), node.keyring(), node.env().clone())
    }

    /// Returns the store for a process, with a single location.
    pub(crate) fn store(self: &Arc<Self>, process: Arc<Process>) -> Arc<dyn Store> {
        Arc::new(Client { bucket: self.clone(), process: Some(process), location: None })
    }

    fn backup_layout(&self) -> Option<(usize, usize)> {
        self.run.plan.is_redundant.then_some((LOCATIONS, PARITY))
    }

    /// Returns a single location, or a redundant one with this number of locations and this parity.
    pub(crate) fn location(
        self: &Arc<Self>,
        process: Option<&Arc<Process>>,
        layout: Option<(usize, usize)>,
        keyring: Option<Keyring>,
        env: Env,
    ) -> Location {
        let client = |location| -> Arc<dyn Store> {
            Arc::new(Client { bucket: self.clone(), process: process.cloned(), location })
        };
        let Some((locations, parity)) = layout else {
            return Location::new("simulated", client(None), keyring, env);
        };
        let stores = (0..locations).map(|it| (format!("location {it}"), client(Some(it))));
        Location::redundant(stores.collect(), parity, keyring, env).expect("the layout is valid")
    }
}

struct Client {
    bucket: Arc<Bucket>,
    process: Option<Arc<Process>>,
    /// The number of a redundant location.
    location: Option<usize>,
}

impl Client {
    /// Returns an object's name in the bucket. That of a temporary file still ends with `#N`.
    fn stored(&self, name: &str) -> String {
        let Some(location) = self.location else { return name.to_owned() };
        let (name, temporary) = name.split_at(name.find('#').unwrap_or(name.len()));
        format!("{name}@{location}{temporary}")
    }

    /// Sends a request, which proceeds even if the caller stops waiting for it.
    fn send<T: Send + 'static>(
        &self,
        (verb, name): (&'static str, &str),
        serve: impl FnOnce(MemoryStore, String) -> BoxFuture<'static, Result<T, StoreError>>
        + Send
        + 'static,
    ) -> StoreFuture<'static, T> {
        let (bucket, process, name) = (self.bucket.clone(), self.process.clone(), name.to_owned());
        let location = self.location;
        Box::pin(async move {
            let failed = || StoreError("an injected failure".into());
            if process.is_some_and(|process| process.is_dead()) {
                return std::future::pending().await;
            }
            let (mut rng, latency_ms, failure_rate, is_down) = {
                let mut state = bucket.state.lock();
                let is_down = Instant::now() < state.down_until
                    || location.is_some_and(|it| state.disconnected.contains(&it));
                (state.rng.fork(), state.latency_ms, state.failure_rate, is_down)
            };
            let (fails, run) = (is_down || rng.chance(failure_rate), bucket.run.clone());
            let (arrives, is_late) = (!fails || (!is_down && rng.chance(0.6)), rng.chance(0.5));
            let taken_ms = 1 + rng.below(latency_ms);
            let applied_ms = rng.below(if fails && is_late { LATEST_MS } else { taken_ms });
            let served = arrives.then(|| {
                tokio::spawn(async move {
                    sleep(Duration::from_millis(applied_ms)).await;
                    let outcome = if fails { ", which the sender sees fail" } else { "" };
                    let text = || format!("store: {verb} {name}{outcome}");
                    bucket.run.recorder.log_step(xxh3_64(name.as_bytes()), text);
                    serve(bucket.objects.clone(), name).await
                })
            });
            sleep(Duration::from_millis(taken_ms)).await;
            if fails {
                run.recorder.fault(match (arrives && WRITES.contains(&verb), is_late) {
                    (false, _) => "store_error",
                    (true, false) => "store_reply_lost",
                    (true, true) => "store_write_late",
                });
            }
            served.filter(|_| !fails).ok_or_else(failed)?.await.map_err(|_| failed())?
        })
    }
}

const WRITES: [&str; 3] = ["put", "create", "delete"];

impl Store for Client {
    fn may_be_unmounted(&self) -> bool {
        self.bucket.state.lock().is_share
    }

    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>> {
        self.send(("get", &self.stored(name)), |store, name| {
            async move { store.get(&name).await }.boxed()
        })
    }

    fn size<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<u64>> {
        self.send(("size", &self.stored(name)), |store, name| {
            async move { store.size(&name).await }.boxed()
        })
    }

    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, ()> {
        let is_damaged = {
            let State { rng, damage_rate, .. } = &mut *self.bucket.state.lock();
            *damage_rate > 0.0 && rng.chance(*damage_rate)
        };
        let contents = contents.slice(usize::from(is_damaged)..);
        self.send(("put", &self.stored(name)), |store, name| {
            async move { store.put(&name, contents).await }.boxed()
        })
    }

    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, bool> {
        self.send(("create", &self.stored(name)), |store, name| {
            async move { store.create(&name, contents).await }.boxed()
        })
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        let names: Vec<_> = names.iter().map(|name| self.stored(name)).collect();
        self.send(("delete", names.join(" ").as_str()), |store, _| {
            async move { store.delete(names).await }.boxed()
        })
    }

    fn list(&self, dir: &str, after: &str) -> BoxStream<'static, Result<String, StoreError>> {
        let (after, from, location) = (after.to_owned(), after.to_owned(), self.location);
        let own = move |name: String| match location {
            Some(it) => (location_of(&name) == it).then(|| name.replace(&format!("@{it}"), "")),
            None => Some(name),
        };
        let listed = self.send(("list", dir), move |store, dir| {
            store.list(&dir, &from).try_collect::<Vec<_>>().boxed()
        });
        // The order of a listing is unspecified. A location's suffix must not affect `after`.
        let select = move |names: Vec<String>| {
            stream::iter(names.into_iter().rev().filter_map(own).filter(move |it| *it > after))
        };
        listed.map_ok(|names| select(names).map(Ok)).try_flatten_stream().boxed()
    }
}
