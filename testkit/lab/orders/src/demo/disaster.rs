//! The disaster drill: all nodes lose their disks under load, and the cluster is restored from its
//! backups.
//!
//! The restored orders are first compared with the [timeline](super::timeline) of the requests. The
//! clients then resend all requests, so that the usual checks and the audit apply in full.

use std::{cell::Cell, fs, path::Path, time::Duration};

use duractor::{Env, Timestamp, config::EncryptionSection};
use duractor_backup::{Location, Target};
use futures_util::{StreamExt, TryStreamExt, stream};
use orders::http::id_for_key;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Options, buyers,
    check::Found,
    load::{Work, history, key},
    nodes,
    timeline::restored_requests,
};
use crate::{Result, cluster::Cluster, process::poll};

/// The drill fails if a missing write was acknowledged longer than this before the disaster.
const MAX_LOSS: Duration = Duration::from_secs(2);
/// The least duration of the load before the earlier restore point, and again after it.
const LOAD: Duration = Duration::from_secs(2);
/// The time limit for a restore, and for the backups to catch up.
const TIMEOUT: Duration = Duration::from_secs(90);

pub(super) struct Drill {
    env: Env,
    location: Location,
    /// The server of the earlier restore. It notifies no receiver, and makes no backups.
    earlier: Cluster,
    work: Work,
}

impl Drill {
    /// Makes the nodes back up to an empty location.
    pub(super) async fn new(options: &Options, nodes: &mut Cluster) -> Result<Self> {
        let (env, mut encryption) = (Env::production(), EncryptionSection::default());
        let alone = Options { nodes: 1, postgres: None, ..options.clone() };
        let mut earlier = nodes::prepare(&alone)?;
        if let Some(file) = &options.key_file {
            encryption.key_file = file.clone();
            for cluster in [&mut *nodes, &mut earlier] {
                cluster.set(&[("DURACTOR_ENCRYPTION_KEY_FILE", &file.to_string_lossy())], &[]);
            }
        }
        let url = options.backup_url.clone();
        let url = url.unwrap_or_else(|| format!("file://{}/backups", nodes.dir.path().display()));
        let location = Location::open(&url, encryption.keyring(&env)?, env.clone())?;
        if location.catalog().await?.newest().is_some() {
            return Err(format!("{url} has backups; the drill needs an empty location").into());
        }
        nodes.set(&[("DURACTOR_BACKUP_URL", location.name())], &[]);
        Ok(Self { env, location, earlier, work: Work::endless(nodes.client(), Duration::ZERO) })
    }

    /// Destroys the cluster under load, restores it, and checks the restored orders. Returns how
    /// many orders and checkouts the clients had begun.
    pub(super) async fn run(
        &mut self,
        options: &Options,
        nodes: &mut Cluster,
        found: &mut Found,
    ) -> Result<(u32, u32)> {
        self.wait_archived(self.env.clock.now()).await?;
        println!("  backups are running, to {}", self.location.name());
        let (earlier, checkouts) = (self.env.clock.now().plus(LOAD), Cell::new(0));
        let load = async {
            let buyers = buyers::buy_all(&self.work.client, u32::MAX, &checkouts);
            tokio::try_join!(self.work.run(options.clients), buyers)
        };
        let disaster = async {
            self.wait_archived(earlier).await?;
            // The disaster may come at any moment between two restore points.
            sleep(LOAD + Duration::from_millis(self.env.entropy.next_u64() % 1000)).await;
            let killed = self.env.clock.now();
            nodes.kill().await?;
            Result::Ok(killed)
        };
        let killed = tokio::select! {
            biased;
            killed = disaster => killed?,
            load = load => return Err(load.err().unwrap_or_else(|| "the load ended".into())),
        };
        (0..nodes.len()).try_for_each(|at| fs::remove_dir_all(nodes.data(at)))?;
        println!("  SIGKILL of all nodes under load; their directories are deleted");

        let began = Instant::now();
        let point = self.restore(Target::Latest, &nodes.data(0)).await?;
        let restored = began.elapsed().as_millis();
        for node in nodes.iter_mut() {
            node.start().await?;
        }
        nodes::wait_caught_up(nodes).await?;
        let back = began.elapsed().as_millis();
        println!("  restored the newest point in {restored} ms; all nodes have it after {back} ms");
        let (kept, missing) = self.compare(options, nodes, point, found).await?;
        let age = missing.iter().min().map_or(Duration::ZERO, |oldest| killed.since(*oldest));
        println!(
            "  {kept} writes are restored, and {} acknowledged ones are missing; the oldest was {} \
             ms old",
            missing.len(),
            age.as_millis()
        );
        if age > MAX_LOSS {
            found.wrong(format!("more than {MAX_LOSS:?} of acknowledged writes are missing"));
        }
        self.check_earlier(options, earlier, found).await?;

        let orders = self.work.timeline.borrow().last_key_value().map_or(0, |(last, _)| last + 1);
        println!("  the clients resend all requests, with the same idempotency keys");
        Ok((orders, checkouts.get()))
    }

    /// Checks a restore to an earlier time.
    async fn check_earlier(
        &mut self,
        options: &Options,
        time: Timestamp,
        found: &mut Found,
    ) -> Result {
        let point = self.restore(Target::Time(time), &self.earlier.data(0)).await?;
        if point > time || time.since(point) > MAX_LOSS {
            found.wrong(format!("a restore to {} ms gave the state at {} ms", time.0, point.0));
        }
        self.earlier[0].start().await?;
        let (kept, later) = self.compare(options, &self.earlier, point, found).await?;
        println!(
            "  a restore to an earlier time has {kept} writes, and not the {} after them",
            later.len()
        );
        Ok(self.earlier.kill().await?)
    }

    /// Waits until the restored cluster has backed up everything so far.
    pub(super) async fn check_backups_continue(&self) -> Result {
        self.wait_archived(self.env.clock.now()).await?;
        println!("  the restored cluster continues the backups");
        Ok(())
    }

    /// Waits until `time` can be restored, and the backups are not catching up after an outage.
    async fn wait_archived(&self, time: Timestamp) -> Result {
        let check = async || {
            let least = time.max(Timestamp(self.env.clock.now().0 - LOAD.as_millis() as u64));
            match self.location.catalog().await?.newest() >= Some(least) {
                true => Ok(()),
                false => Err(format!("the backups did not catch up within {TIMEOUT:?}").into()),
            }
        };
        poll(TIMEOUT, check).await
    }

    /// Restores into a data directory, and returns the restored point.
    async fn restore(&self, target: Target, dir: &Path) -> Result<Timestamp> {
        let is_replacement = target == Target::Latest;
        // The receiver detects repeated notices, so the work need not wait for an operator.
        let restore = self.location.restore(target).take_over(is_replacement).paused(false);
        let restored = timeout(TIMEOUT, restore.run(dir.to_owned())).await;
        Ok(restored.map_err(|_| format!("no restore within {TIMEOUT:?}"))??.point)
    }

    /// Checks that the servers have exactly the writes up to `point`. Returns how many they have,
    /// and when each missing one was acknowledged.
    async fn compare(
        &self,
        options: &Options,
        servers: &Cluster,
        point: Timestamp,
        found: &mut Found,
    ) -> Result<(usize, Vec<Timestamp>)> {
        let (orders, client) = (self.work.timeline.borrow().clone(), &servers.client());
        let histories = stream::iter(orders).map(|(number, requests)| async move {
            let id = id_for_key(&key(number, 0));
            history(client, &id, false).await.map(|history| (number, requests, history))
        });
        let mut histories = histories.buffer_unordered(options.clients as usize);
        let mut kept = 0;
        let mut missing = Vec::new();
        while let Some((number, requests, history)) = histories.try_next().await? {
            match restored_requests(number, &requests, &history, point) {
                Ok(count) => {
                    kept += count;
                    missing.extend(requests[count..].iter().filter_map(|it| it.acknowledged));
                }
                Err(fault) => found.wrong(format!("after a restore, {fault}")),
            }
        }
        Ok((kept, missing))
    }
}
