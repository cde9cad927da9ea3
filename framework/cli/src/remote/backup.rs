//! The `backup` commands.

use std::time::Duration;

use clap::Subcommand;
use duractor_admin::api::{BackupRequest, Backups};
use tokio::time::{Instant, sleep};

use super::{Confirmed, Remote, Why, drain::Bar};
use crate::{
    client::{Client, Route},
    connection::Connection,
    failure::{Exit, Result, problems},
    local::{
        backup::{EraseFromBackups, VerifyBackup, copy, init, list, show_catalog},
        keys::KeyArgs,
    },
    output::Output,
    text::{bytes, count, duration, exact_time},
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A request that has not started a backup after this time is repeated, because a new leader does
/// not know of it.
const REPEAT_AFTER: Duration = Duration::from_secs(3);
/// How long a command waits for the archiver's problems to end.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Subcommand)]
pub(crate) enum BackupCommand {
    /// Show whether backups work, and the age of the newest restore point
    Status,
    /// Take a full backup, and wait until it is complete
    Create {
        #[command(flatten)]
        why: Why,
        /// Return as soon as the backup has been requested
        #[arg(long)]
        no_wait: bool,
    },
    /// List the restorable time ranges and the full backups
    List {
        /// Read this backup location instead of asking the cluster
        #[arg(long, value_name = "URL")]
        from: Option<String>,
        #[command(flatten)]
        keys: KeyArgs,
    },
    /// Check that a backup location is complete and undamaged; needs no cluster
    Verify(VerifyBackup),
    /// Continue the backups of another cluster with the same origin, which then stops backing up
    TakeOver(Confirmed),
    /// Mark an empty location, so that the nodes do not take it for a share that is not mounted
    Init {
        /// The backup location, as in backup.url, or a directory
        #[arg(value_name = "URL")]
        location: String,
    },
    /// Erase an entity from the backups of every lineage in a location; needs no cluster
    Erase(EraseFromBackups),
    /// Copy backups or tiered history to another location or list; needs no cluster and no key
    ///
    /// Objects that the target has are skipped. Run it again after the last writer has stopped.
    Copy {
        /// The location, as in backup.url or tier.url, or a directory
        #[arg(long, value_name = "URL")]
        from: String,
        /// The location or list to fill
        #[arg(long, value_name = "URL")]
        to: String,
    },
}

impl BackupCommand {
    pub(crate) async fn run(self, connection: &Connection, out: &Output) -> Result {
        let remote = || Client::new(connection).map(|client| Remote { client, out });
        match self {
            Self::Status => remote()?.backup_status().await,
            Self::Create { why, no_wait } => remote()?.create_backup(why, no_wait).await,
            Self::List { from: Some(from), keys } => list(out, &from, &keys).await,
            Self::List { from: None, .. } => {
                let remote = remote().map_err(|it| it.hint("pass --at URL or --from URL"))?;
                remote.show(Route::api("backup"), show_catalog).await
            }
            Self::Verify(verify) => verify.run(out).await,
            Self::TakeOver(flags) => remote()?.take_over_backups(flags).await,
            Self::Init { location } => init(out, &location).await,
            Self::Erase(erase) => erase.run(out).await,
            Self::Copy { from, to } => copy(out, &from, &to).await,
        }
    }
}

fn show_status(out: &Output, backups: &Backups) {
    let Some(location) = &backups.location else {
        return out.line("Backups are off. Set backup.url on every node to turn them on. A standby site takes none.");
    };
    let ago = |ms: Option<u64>| match ms {
        Some(ms) => {
            format!("{} ({} ago)", exact_time(ms), duration(backups.now_ms.saturating_sub(ms)))
        }
        None => "none".to_owned(),
    };
    out.fields([
        ("Location", location.clone()),
        ("Newest restore point", ago(backups.ranges.last().map(|range| range.to_ms))),
        ("Oldest restore point", ago(backups.ranges.first().map(|range| range.from_ms))),
        ("Newest full backup", ago(backups.fulls.last().map(|full| full.time_ms))),
        ("Last complete read-back", ago(backups.read_back_ms)),
        ("Activity", activity(backups)),
    ]);
    if let Some(spare) = backups.spare_locations {
        out.line(format!("Locations that can still fail without a loss: {spare}"));
    }
    backups.problems.iter().for_each(|problem| out.line(format!("Problem: {problem}")));
}

fn activity(backups: &Backups) -> String {
    match &backups.running {
        Some(it) => format!(
            "taking a full backup: {} of {} shards, {}",
            it.shards_done,
            it.shards,
            bytes(it.bytes)
        ),
        None if backups.active => "archiving".to_owned(),
        None => "not writing to the location".to_owned(),
    }
}

impl Remote<'_> {
    async fn backup_status(&self) -> Result {
        let backups = self.client.get(Route::api("backup")).await?.print(self.out, show_status);
        problems(backups.problems.len())
    }

    async fn create_backup(&self, why: Why, no_wait: bool) -> Result {
        let request = |since_ms| {
            let body = BackupRequest { reason: why.text(), since_ms };
            self.client.post::<Backups>(Route::api("backup"), body)
        };
        let first = request(None).await?;
        if no_wait {
            first.print(self.out, |out, _| out.line("The full backup was requested."));
            return Ok(());
        }
        let since = first.value.now_ms;
        let mut bar = Bar::new(self.out);
        let (mut healthy, mut started) = (Instant::now(), Instant::now());
        let mut progress = None;
        let full = loop {
            sleep(POLL_INTERVAL).await;
            let reply = match started.elapsed() < REPEAT_AFTER {
                true => self.client.get::<Backups>(Route::api("backup")).await,
                false => request(Some(since)).await.inspect(|_| started = Instant::now()),
            };
            let problem = match reply.map(|reply| reply.value) {
                Ok(mut backups) => {
                    if let Some(full) = backups.fulls.pop().filter(|full| full.time_ms >= since) {
                        break full;
                    }
                    if let Some(running) = &backups.running {
                        bar.remaining(running.shards.saturating_sub(running.shards_done).into());
                        bar.say(activity(&backups));
                        started = Instant::now();
                    }
                    // Damage to older backups must not end the wait for a new one.
                    if std::mem::replace(&mut progress, backups.running) != progress {
                        healthy = Instant::now();
                    }
                    backups.problems.join("; ")
                }
                Err(failure) if failure.exit == Exit::Unreachable => failure.message,
                Err(failure) => return Err(failure),
            };
            if problem.is_empty() {
                healthy = Instant::now();
            } else if healthy.elapsed() >= PROBLEM_TIMEOUT {
                return Err(Exit::OutcomeUnknown.because(format!("no backup yet: {problem}")));
            }
        };
        drop(bar);
        self.out.result(&full, |full| {
            let events = count(full.events as usize, "event");
            let size = bytes(full.bytes);
            self.out.line(format!("Backup {} is complete: {events}, {size}.", full.name));
        });
        Ok(())
    }

    async fn take_over_backups(&self, flags: Confirmed) -> Result {
        let warning = "If the cluster that wrote the backups still runs, it stops backing up.";
        self.out.confirm(flags.yes, warning, "yes")?;
        let route = Route::api("backup/take-over");
        let mut reply = self.client.post::<Backups>(route, flags.why.body()).await?;
        let began = Instant::now();
        while !reply.value.active && began.elapsed() < PROBLEM_TIMEOUT {
            sleep(POLL_INTERVAL).await;
            reply = self.client.get(Route::api("backup")).await?;
        }
        match reply.print(self.out, show_status).active {
            true => Ok(()),
            false => Err(Exit::OutcomeUnknown.because("this cluster is not the writer yet")),
        }
    }
}
