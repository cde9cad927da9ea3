//! Watching the configuration file for edits.

use std::{sync::Arc, time::Duration};

use duractor_journal::Env;
use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::{sleep, timeout};

use super::{error::ConfigError, reloadable::apply_edits, sections::Config};
use crate::support::hangup::Hangups;

/// The interval between two reads of the files. Polling works with every way of replacing a file,
/// including the swap of a symbolic link to its directory.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long an edit must stay unchanged. The first half of a file is often valid too.
const SETTLE: Duration = Duration::from_millis(250);

/// Follows the edits of a configuration's files.
///
/// Cluster nodes, clients and the admin API have their own, so an application needs none.
pub struct Watcher {
    env: Env,
    hangups: Hangups,
    started: Config,
    /// The latest valid configuration, which knows the warnings that have been logged.
    latest: Arc<Config>,
    last: Result<Config, ConfigError>,
    wanted: Config,
    problem: Option<String>,
}

impl Watcher {
    /// Starts to follow the files from which `config` was loaded. From now on, SIGHUP no longer
    /// ends the process.
    #[must_use]
    pub fn new(config: Config, env: Env) -> Self {
        let hangups = Hangups::subscribe();
        let last = Ok(config.clone());
        let started = config.clone();
        let latest = Arc::new(config.clone());
        Self { env, hangups, started, latest, last, wanted: config, problem: None }
    }

    /// Waits for one second or for SIGHUP, and then reads the files again.
    pub fn tick(&mut self) -> BoxFuture<'_, ()> {
        let tick = async move {
            let is_forced = timeout(INTERVAL, self.hangups.next()).await.is_ok();
            let Some(read) = self.read().await.filter(|read| *read != self.last) else { return };
            if !is_forced {
                sleep(SETTLE).await;
                if self.read().await.as_ref() != Some(&read) {
                    return;
                }
            }
            self.take(read);
        };
        tick.boxed()
    }

    /// Returns the original configuration with all edits of [reloadable](super::Reloadable)
    /// settings. An invalid file changes nothing.
    #[must_use]
    pub fn wanted(&self) -> &Config {
        &self.wanted
    }

    /// Returns why the files are not fully in effect: they are invalid, or an edit needs a restart.
    #[must_use]
    pub fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    async fn read(&mut self) -> Option<Result<Config, ConfigError>> {
        let latest = self.latest.clone();
        let read = self.env.offload(move || latest.reload()).await?;
        Some(read.inspect(|config| self.latest = Arc::new(config.clone())))
    }

    fn take(&mut self, read: Result<Config, ConfigError>) {
        self.problem = match &read {
            // A file that is empty or belongs elsewhere must not clear the deny lists.
            Ok(new) if is_foreign(&self.started, new) => Some(
                "it names another cluster or has no certificates, and was not reloaded".to_owned(),
            ),
            Ok(new) => {
                let (wanted, keys) = apply_edits(&self.started, new);
                self.wanted = wanted;
                (!keys.is_empty()).then(|| format!("restart to apply {}", keys.join(", ")))
            }
            Err(error) => {
                let problems: Vec<_> = error.problems.iter().map(ToString::to_string).collect();
                Some(format!("it is invalid and was not reloaded: {}", problems.join("; ")))
            }
        };
        self.last = read;
    }
}

fn is_foreign(started: &Config, new: &Config) -> bool {
    let has_tls = |config: &Config| !config.tls.key.as_os_str().is_empty();
    new.cluster.name != started.cluster.name || (has_tls(started) && !has_tls(new))
}
