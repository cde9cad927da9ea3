//! A data directory with stored events for the benchmark to read.

use duractor::{EntityId, Env};
use duractor_journal::Journal;

use crate::{
    entity::{self, Notes},
    load::{self, Events, Log},
    prelude::*,
};

/// The name of every projection in this benchmark.
pub(crate) const NAME: &str = "bench";
/// The tag that one in [`ONE_IN`] events has.
pub(super) const TAG: &str = "rare";
pub(super) const ONE_IN: usize = 1000;

const BUILD_TIMEOUT: Duration = Duration::from_secs(3600);

/// Returns whether the `n`th event has the rare tag. One of every [`ONE_IN`] consecutive events
/// does, at a varying place so that the tag is spread over all entities.
pub(super) fn is_rare(n: usize) -> bool {
    n % ONE_IN == n / ONE_IN * 7 % (ONE_IN - 3)
}

/// A stopped node's directory. A batch's timestamp is the number of events before it.
pub(super) struct History {
    pub dir: PathBuf,
    pub events: usize,
    encrypt: bool,
}

impl History {
    pub(super) fn at(dir: &Path, events: usize, encrypt: bool) -> Self {
        Self { dir: dir.to_owned(), events, encrypt }
    }

    /// Appends events to the entities in turn.
    pub(super) async fn write(run: &Run, args: &Project, events: usize) -> Result<Self> {
        let history = Self::at(&run.new_dir()?, events, args.encrypt);
        let (log, ids) = (history.log().await?, load::entities(Notes::KIND, args.entities)?);
        let full = entity::events(args.event_bytes, args.batch)?;
        let bar = run.progress("filling the log", Some(events.div_ceil(args.batch) as u64));
        let append = |(number, first): (usize, usize)| {
            let some = Events { batch: args.batch.min(events - first), ..full.clone() };
            let expected = Seq((number / ids.len() * args.batch) as u64);
            let mut batch = log.batch(&ids[number % ids.len()], expected, &some);
            for (n, event) in (first..).zip(&mut batch.events) {
                event.tags.extend(is_rare(n).then(|| TAG.to_owned()));
                event.tags.extend(args.unique_tags.then(|| format!("event-{n}")));
            }
            bar.inc(1);
            log.journal.append(AppendBatch { timestamp: Timestamp(first as u64), ..batch })
        };
        let at_once = ((16 << 20) / ((args.event_bytes + 64) * args.batch)).clamp(1, 4096);
        let batches = stream::iter((0..events).step_by(args.batch).enumerate());
        batches.map(append).buffered(at_once).map_ok(drop).try_collect::<()>().await?;
        bar.finish_and_clear();
        load::settle(&log).await;
        log.journal.shutdown().await;
        Ok(history)
    }

    /// Returns keys that are the same in every process.
    fn keyring(&self) -> Result<Option<Keyring>> {
        let key = MasterKey::from_bytes(&load::payload(32))?;
        Ok(self.encrypt.then(|| Keyring::new(key, &Env::production())).transpose()?)
    }

    async fn log(&self) -> Result<Log> {
        let mut config = LogConfig::new(entity::log_dir(&self.dir));
        config.keyring = self.keyring()?;
        Log::claim(LogJournal::open(config, Env::production()).await?).await
    }

    /// Seals all segments and merges the files.
    pub(super) async fn maintain(&self) -> Result {
        let log = self.log().await?;
        log.journal.maintain().await?;
        log.journal.shutdown().await;
        Ok(())
    }

    /// Returns the builder of a node on the directory.
    pub(super) fn node(&self) -> Result<NodeBuilder> {
        let mut config =
            Loader::new().set("node.data_dir", self.dir.display().to_string()).load()?;
        if let Some(keyring) = self.keyring()? {
            config.encryption.set_keyring(keyring);
        }
        Ok(Node::builder(&self.dir).storage(&config).register(Notes::default()))
    }

    pub(super) fn remove(self) -> Result {
        Ok(std::fs::remove_dir_all(self.dir)?)
    }
}

/// Waits until the projection has reached the end of every shard.
pub(super) async fn catch_up(node: &Node) -> Result {
    let shards = node.journal().shards();
    let mut ids: Vec<EntityId> = load::entities(Notes::KIND, 100 * usize::from(shards))?;
    ids.sort_by_key(|id| id.shard(shards));
    ids.dedup_by_key(|id| id.shard(shards));
    for id in &ids {
        let token = node.consistency_token(id).await;
        node.projections().wait_for(NAME, &token, BUILD_TIMEOUT).await?;
    }
    Ok(())
}
