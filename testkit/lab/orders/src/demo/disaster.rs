//! The disaster drill: all nodes lose their disks under load, and the cluster is restored from its
//! backups.
//!
//! The restored orders are first compared with the [timeline](super::timeline) of the requests. The
//! clients then resend all requests, so that the usual checks and the audit apply in full.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use duractor::{Env, Timestamp, config::EncryptionSection};
use duractor_backup::{Location, Restored, Target};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Options, buyers,
    check::Found,
    client::Client,
    load::{Work, history, key, place_all},
    nodes::{Nodes, OLD},
    server::Server,
    timeline::{Timeline, restored_requests},
};
use crate::http::id_for_key;

/// The drill fails if a missing write was acknowledged longer than this before the disaster.
const MAX_LOSS: Duration = Duration::from_secs(2);
/// The least duration of the load before the earlier restore point, and again after it.
const LOAD: Duration = Duration::from_secs(2);
/// The time limit for a restore, and for the backups to catch up.
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Drill {
    env: Env,
    dir: PathBuf,
    location: Location,
    key_file: String,
    timeline: Arc<Timeline>,
}

impl Drill {
    pub(super) async fn new(options: &Options, dir: &Path) -> Result<Self, String> {
        let env = Env::production();
        let mut encryption = EncryptionSection::default();
        encryption.key_file = options.key_file.clone().unwrap_or_default();
        let keyring = encryption.keyring(&env).map_err(|error| error.to_string())?;
        let url = options.backup_url.clone();
        let url = url.unwrap_or_else(|| format!("file://{}/backups", dir.display()));
        let location = Location::open(&url, keyring, env.clone()).map_err(|it| it.to_string())?;
        if location.catalog().await.map_err(|error| error.to_string())?.newest().is_some() {
            return Err(format!("{url} already has backups; the drill needs an empty location"));
        }
        let key_file = encryption.key_file.display().to_string();
        let timeline = Arc::new(Timeline::new());
        Ok(Self { env, dir: dir.to_owned(), location, key_file, timeline })
    }

    /// Returns the settings of the nodes.
    pub(super) fn variables(&self) -> Vec<(&'static str, &str)> {
        self.encryption().chain([("DURACTOR_BACKUP_URL", self.location.name())]).collect()
    }

    fn encryption(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let variable = ("DURACTOR_ENCRYPTION_KEY_FILE", &*self.key_file);
        (!self.key_file.is_empty()).then_some(variable).into_iter()
    }

    /// Destroys the cluster under load, restores it, and checks the restored orders. Returns how
    /// many orders and checkouts the clients had begun.
    pub(super) async fn run(
        &self,
        options: &Options,
        nodes: &mut Nodes,
        found: &mut Found,
    ) -> Result<(u32, u32), String> {
        self.wait_archived(self.env.clock.now()).await?;
        println!("  backups are running, to {}", self.location.name());
        let client = Client::new(nodes.addresses.clone());
        let work = Arc::new(Work::endless(client.clone(), self.timeline.clone()));
        let earlier = self.env.clock.now().plus(LOAD);
        let checkouts = Arc::new(AtomicU32::new(0));
        let load = async {
            let buyers = buyers::buy_all(&client, u32::MAX, checkouts.clone());
            tokio::try_join!(place_all(options, &work), buyers)
        };
        let disaster = async {
            self.wait_archived(earlier).await?;
            // The disaster may come at any moment between two restore points.
            sleep(LOAD + Duration::from_millis(self.env.entropy.next_u64() % 1000)).await;
            let killed = self.env.clock.now();
            nodes.destroy(&self.dir).await.map(|()| killed)
        };
        let killed = tokio::select! {
            biased;
            killed = disaster => killed?,
            load = load => return Err(load.err().unwrap_or_else(|| "the load ended".to_owned())),
        };
        println!("  SIGKILL of all nodes under load; their directories are deleted");

        let began = Instant::now();
        let point = self.restore(Target::Latest, "node1").await?;
        let restored = began.elapsed().as_millis();
        for number in 1..=nodes.count() {
            nodes.restart(number, OLD).await?;
        }
        nodes.wait_caught_up().await?;
        let back = began.elapsed().as_millis();
        println!("  restored the newest point in {restored} ms; all nodes have it after {back} ms");
        let client = Client::new(nodes.addresses.clone());
        let (kept, missing) = self.compare(options, &client, point, found).await?;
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

        let orders = self.timeline.orders().last_key_value().map_or(0, |(last, _)| last + 1);
        println!("  the clients resend all requests, with the same idempotency keys");
        Ok((orders, checkouts.load(Relaxed)))
    }

    /// Checks a restore to an earlier time, on a standalone node that notifies no receiver.
    async fn check_earlier(
        &self,
        options: &Options,
        time: Timestamp,
        found: &mut Found,
    ) -> Result<(), String> {
        let point = self.restore(Target::Time(time), "earlier").await?;
        if point > time || time.since(point) > MAX_LOSS {
            found.wrong(format!("a restore to {} ms gave the state at {} ms", time.0, point.0));
        }
        let variables: Vec<_> = self.encryption().collect();
        let server = Server::start_alone(&self.dir.join("earlier"), &[], &variables).await?;
        let client = Client::new(vec![server.address]);
        let (kept, later) = self.compare(options, &client, point, found).await?;
        println!(
            "  a restore to an earlier time has {kept} writes, and not the {} after them",
            later.len()
        );
        server.kill().await.map_err(|error| format!("cannot kill a server: {error}"))
    }

    /// Waits until the restored cluster has backed up everything so far.
    pub(super) async fn check_backups_continue(&self) -> Result<(), String> {
        self.wait_archived(self.env.clock.now()).await?;
        println!("  the restored cluster continues the backups");
        Ok(())
    }

    /// Waits until `time` can be restored, and the backups are not catching up after an outage.
    async fn wait_archived(&self, time: Timestamp) -> Result<(), String> {
        let mut last = Ok(None);
        let poll = async {
            loop {
                let least = time.max(Timestamp(self.env.clock.now().0 - LOAD.as_millis() as u64));
                last = self.location.catalog().await.map(|catalog| catalog.newest());
                if matches!(last, Ok(Some(newest)) if newest >= least) {
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(TIMEOUT, poll).await.map_err(|_| {
            let cause = last.err().map(|error| format!(": {error}")).unwrap_or_default();
            format!("the backups did not catch up within {TIMEOUT:?}{cause}")
        })
    }

    /// Restores into the directory with this name, and returns the restored point.
    async fn restore(&self, target: Target, name: &str) -> Result<Timestamp, String> {
        let is_replacement = target == Target::Latest;
        // The receiver detects repeated notices, so the work need not wait for an operator.
        let restore = self.location.restore(target).take_over(is_replacement).paused(false);
        let restored = timeout(TIMEOUT, restore.run(self.dir.join(name)));
        let restored = restored.await.map_err(|_| format!("no restore within {TIMEOUT:?}"))?;
        let Restored { point, .. } = restored.map_err(|it| format!("cannot restore: {it}"))?;
        Ok(point)
    }

    /// Checks that the servers have exactly the writes up to `point`. Returns how many they have,
    /// and when each missing one was acknowledged.
    async fn compare(
        &self,
        options: &Options,
        client: &Client,
        point: Timestamp,
        found: &mut Found,
    ) -> Result<(usize, Vec<Timestamp>), String> {
        let orders = self.timeline.orders().clone();
        let histories = stream::iter(orders).map(|(number, requests)| async move {
            let path = format!("/orders/{}", id_for_key(&key(number, 0)));
            history(client, &path, false).await.map(|history| (number, requests, history))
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
