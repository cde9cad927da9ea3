//! Entities, and nodes that back up to memory.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use duractor::{
    Env,
    config::{BackupSection, Config, Loader},
    encryption::Keyring,
    entities::Ask,
    link::dev::free_addresses,
    prelude::*,
};
use duractor_backup::{
    Backup, BackupError, Location, Restored, Target,
    store::{MemoryStore, Store, StoreError, StoreFuture},
};
use duractor_journal::{Timestamp, env::Clock};
use futures_util::stream::BoxStream;
use tempfile::TempDir;

pub(crate) const SEGMENT_BYTES: u64 = 64 << 10;

#[derive(Event)]
#[event(name = "noted")]
pub(crate) struct Noted {
    text: String,
}

/// Adds a text unless it is empty, and replies with all texts.
#[derive(Command)]
#[command(reply = Vec<String>, name = "note")]
pub(crate) struct Note(pub(crate) String);

/// Lists of texts: one kind that keeps its events, one that deletes them, and one with entity keys.
pub(crate) struct Notes<const KIND: usize>;
pub(crate) const KEPT: usize = 0;
pub(crate) const DELETING: usize = 1;
pub(crate) const PRIVATE: usize = 2;

impl<const KIND: usize> EventSourced for Notes<KIND> {
    const KIND: &'static str = ["kept", "deleting", "private"][KIND];
    type State = Vec<String>;
    type Event = Noted;
    type Commands = (Note,);

    fn apply(notes: &mut Vec<String>, event: &Noted) {
        notes.push(event.text.clone());
    }

    fn settings(&self) -> EntitySettings {
        let settings = EntitySettings::default().entity_keys(KIND == PRIVATE);
        match KIND {
            KEPT => settings,
            _ => settings.snapshot_every(2).keep_snapshots(1).delete_events(true),
        }
    }
}

impl<const KIND: usize> Handle<Note> for Notes<KIND> {
    fn handle(
        &self,
        all: &Vec<String>,
        Note(text): Note,
        _: &Context,
    ) -> Effect<Self, Vec<String>> {
        match text.is_empty() {
            true => Effect::reply(all.clone()),
            false => Self::persist(Noted { text }).reply(Vec::clone),
        }
    }
}

pub(crate) fn ask<const KIND: usize>(node: &Node, key: &str, text: &str) -> Ask<Notes<KIND>, Note> {
    node.entity::<Notes<KIND>>(key).unwrap().ask(Note(text.into()))
}

pub(crate) async fn note<const KIND: usize>(node: &Node, key: &str, text: &str) -> Vec<String> {
    ask::<KIND>(node, key, text).await.unwrap()
}

pub(crate) async fn assert_erased<const KIND: usize>(node: &Node, key: &str) {
    let read = ask::<KIND>(node, key, "").await;
    assert!(matches!(read, Err(AskError::Erased { .. })), "{key}: {read:?}");
}

pub(crate) struct Stepped {
    base: Arc<dyn Clock>,
    pub(crate) ahead_ms: AtomicU64,
}

impl Clock for Stepped {
    fn now(&self) -> Timestamp {
        Timestamp(self.base.now().0 + self.ahead_ms.load(SeqCst))
    }
}

/// The connection to a store.
#[derive(Default)]
pub(crate) struct Link {
    /// Whether reads and writes fail.
    pub(crate) is_down: bool,
    /// The name of each object that was written.
    pub(crate) puts: Vec<String>,
    /// The number of requests of any kind.
    pub(crate) requests: usize,
    /// The number of further manifests that can be created, if that is limited.
    pub(crate) manifests_left: Option<usize>,
    /// Whether a conditional write replaces an object.
    pub(crate) ignores_conditions: bool,
    /// Whether the next manifest that is created twice disappears between the two requests.
    pub(crate) loses_manifest: bool,
    /// Whether the next data object of a full backup loses its last byte.
    pub(crate) truncates_full: bool,
    /// If set, collects the writes of tiered events, which fail.
    pub(crate) held: Option<Vec<(String, Bytes)>>,
}

struct Remote(MemoryStore, Arc<Mutex<Link>>);

impl Remote {
    fn send<'a, T: 'a>(&self, request: impl FnOnce() -> StoreFuture<'a, T>) -> StoreFuture<'a, T> {
        self.1.lock().unwrap().requests += 1;
        match self.1.lock().unwrap().is_down {
            true => Box::pin(async { Err(StoreError("503 Service Unavailable".into())) }),
            false => request(),
        }
    }
}

impl Store for Remote {
    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>> {
        self.send(|| self.0.get(name))
    }

    fn size<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<u64>> {
        self.send(|| self.0.size(name))
    }

    fn put<'a>(&'a self, name: &'a str, mut contents: Bytes) -> StoreFuture<'a, ()> {
        let is_full = name.starts_with("full/") && name.contains("/data-");
        if is_full && std::mem::take(&mut self.1.lock().unwrap().truncates_full) {
            contents.truncate(contents.len() - 1);
        }
        self.1.lock().unwrap().puts.push(name.to_owned());
        if let Some(held) =
            self.1.lock().unwrap().held.as_mut().filter(|_| name.contains("/files/"))
        {
            held.push((name.to_owned(), contents));
            return Box::pin(async { Err(StoreError("the request timed out".into())) });
        }
        self.send(|| self.0.put(name, contents))
    }

    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, bool> {
        match &mut self.1.lock().unwrap().manifests_left {
            Some(0) => return Box::pin(async { Err(StoreError("no more manifests".into())) }),
            Some(left) => *left -= 1,
            None => {}
        }
        let is_repeated = name.starts_with("manifests") && self.0.objects().contains_key(name);
        let is_lost = is_repeated && std::mem::take(&mut self.1.lock().unwrap().loses_manifest);
        if is_lost || self.1.lock().unwrap().ignores_conditions {
            self.0.objects().remove(name);
        }
        self.send(|| self.0.create(name, contents))
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        self.send(|| self.0.delete(names))
    }

    fn list(&self, dir: &str, after: &str) -> BoxStream<'static, Result<String, StoreError>> {
        self.1.lock().unwrap().requests += 1;
        self.0.list(dir, after)
    }
}

/// A backup location, and a place for data directories.
pub(crate) struct Site {
    pub(crate) store: MemoryStore,
    pub(crate) link: Arc<Mutex<Link>>,
    pub(crate) keyring: Option<Keyring>,
    pub(crate) settings: BackupSection,
    pub(crate) env: Env,
    dir: TempDir,
}

impl Site {
    pub(crate) fn new() -> Self {
        let (store, dir) = (MemoryStore::default(), tempfile::tempdir().unwrap());
        let mut settings = BackupSection::default();
        settings.interval_ms = 50;
        (settings.read_back_interval_ms, settings.read_back_per_min) = (0, 0);
        Self { store, link: Arc::default(), keyring: None, settings, env: Env::production(), dir }
    }

    /// Creates a site for a test that pauses Tokio's clock.
    pub(crate) fn paused() -> Self {
        Self { env: crate::paused::paused_env(), ..Self::new() }
    }

    /// Gives the site a clock that the test can step.
    pub(crate) fn stepped_clock(&mut self) -> Arc<Stepped> {
        let clock = Arc::new(Stepped { base: self.env.clock.clone(), ahead_ms: AtomicU64::new(0) });
        self.env.clock = clock.clone();
        clock
    }

    pub(crate) fn remote(&self) -> Arc<dyn Store> {
        Arc::new(Remote(self.store.clone(), self.link.clone()))
    }

    pub(crate) fn location(&self) -> Location {
        Location::new("memory", self.remote(), self.keyring.clone(), self.env.clone())
    }

    pub(crate) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn builder(&self, name: &str) -> NodeBuilder {
        let mut config = Config::default();
        config.log.segment_bytes = SEGMENT_BYTES;
        let builder =
            Node::builder(self.path(name)).env(self.env.clone()).storage(&config).shards(3);
        let builder = self.keyring.iter().cloned().fold(builder, NodeBuilder::encryption);
        builder.register(Notes::<KEPT>).register(Notes::<DELETING>).register(Notes::<PRIVATE>)
    }

    pub(crate) async fn node(&self, name: &str) -> Node {
        self.builder(name).start().await.unwrap()
    }

    pub(crate) fn back_up(&self, node: &Node) -> Backup {
        Backup::start(node, self.location(), &self.settings)
    }

    pub(crate) async fn restore(
        &self,
        target: Target,
        name: &str,
    ) -> Result<Restored, BackupError> {
        self.location().restore(target).segment_bytes(SEGMENT_BYTES).run(self.path(name)).await
    }

    /// Restores into a directory, and starts a node on it.
    pub(crate) async fn restored(&self, target: Target, name: &str) -> Node {
        assert_eq!(self.restore(target, name).await.unwrap().unrecoverable, []);
        self.node(name).await
    }

    pub(crate) fn count(&self, prefix: &str) -> usize {
        self.store.objects().keys().filter(|name| name.starts_with(prefix)).count()
    }
}

pub(crate) fn addresses(nodes: usize) -> Vec<String> {
    free_addresses(nodes).unwrap().iter().map(ToString::to_string).collect()
}

/// Returns the settings of one of the nodes that form a cluster at these addresses.
pub(crate) fn member(addresses: &[String], at: usize, dir: &Path) -> Loader {
    Loader::new()
        .set("node.number", (at + 1).to_string())
        .set("node.data_dir", dir.display().to_string())
        .set("net.listen", &addresses[at])
        .set("net.insecure", "true")
        .set("discovery.seeds", addresses.join(","))
        .set("cluster.bootstrap_expect", addresses.len().to_string())
}

pub(crate) async fn wait_for_problem(backup: &Backup, text: &str) {
    eventually(async || backup.status().await.unwrap().problems.concat().contains(text)).await;
}

pub(crate) fn has_text(bytes: &[u8], text: &str) -> bool {
    memchr::memmem::find(bytes, text.as_bytes()).is_some()
}

pub(crate) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy_dir(&entry.path(), &to),
            // The log may rename a spare segment meanwhile.
            false => drop(fs::copy(entry.path(), to)),
        }
    }
}

/// Polls until a condition holds.
pub(crate) async fn eventually(mut holds: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !holds().await {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), poll).await.expect("in time");
}
