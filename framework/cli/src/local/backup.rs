//! The commands that use a backup location directly, without a cluster.

use std::path::PathBuf;

use clap::Args;
use duractor::{
    EntityId, Env, Timestamp,
    config::{Config, Loader},
    restore::RestoreError,
};
use duractor_admin::api::Backups;
use duractor_backup::{BackupError, Location, Progress, Target};
use serde_json::json;

use super::keys::KeyArgs;
use crate::{
    failure::{Exit, Failure, Result, problems},
    output::{Output, progress_bar, row},
    parse::parse_time,
    text::{bytes, count, exact_time},
};

#[derive(Args)]
pub(crate) struct VerifyBackup {
    /// The backup location, as in backup.url, or a directory
    #[arg(long, value_name = "URL")]
    from: String,
    /// Also restore the newest point into a temporary directory, and compare it with the backup
    #[arg(long)]
    deep: bool,
    /// Create that directory here [default: TMPDIR]
    #[arg(long, value_name = "DIR", requires = "deep")]
    scratch: Option<PathBuf>,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Args)]
pub(crate) struct RestoreBackup {
    /// The backup location, as in backup.url, or a directory
    #[arg(long, value_name = "URL")]
    from: String,
    /// The directory to create, for a standalone node or for node 1; it must be missing or empty
    #[arg(long, value_name = "DIR", required_unless_present = "database")]
    data_dir: Option<PathBuf>,
    /// Instead, restore into the empty journal.schema of the nodes' configuration, as given by this
    /// TOML file and the DURACTOR_* variables
    #[arg(long, value_name = "FILE", num_args = 0..=1, conflicts_with = "data_dir")]
    database: Option<Vec<PathBuf>>,
    /// Restore the last point at or before this time, such as 2030-01-31T09:30:00Z [default: the
    /// newest point]
    #[arg(long, value_name = "RFC3339", value_parser = parse_time)]
    time: Option<u64>,
    /// Restore the full backup with this name
    #[arg(long, value_name = "NAME", conflicts_with = "time")]
    backup: Option<String>,
    /// Let the restored cluster continue the location's backups; never use this for a test copy
    #[arg(long)]
    take_over: bool,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Args)]
pub(crate) struct EraseFromBackups {
    /// The entity kind
    #[arg(required_unless_present = "all_erased")]
    kind: Option<String>,
    /// The entity's key; put `--` before one that starts with `-`
    #[arg(value_name = "KEY", required_unless_present = "all_erased")]
    entity_key: Option<String>,
    /// Instead of one entity, erase all that are erased in the newest backups, such as a tenant's
    #[arg(long, conflicts_with_all = ["kind", "entity_key", "tenant"])]
    all_erased: bool,
    /// The entity's tenant
    #[arg(long, value_name = "NAME", default_value = "default")]
    tenant: String,
    /// The backup location, as in backup.url, or a directory
    #[arg(long, value_name = "URL")]
    from: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    keys: KeyArgs,
}

fn open(from: &str, keys: &KeyArgs) -> Result<Location> {
    Location::open(&url_of(from)?, keys.keyring()?, Env::production()).map_err(failure)
}

fn url_of(from: &str) -> Result<String> {
    Ok(match from.contains(':') && !from.starts_with(['/', '.']) {
        true => from.to_owned(),
        false => {
            let path =
                std::fs::canonicalize(from).map_err(|it| Failure::file(from.as_ref(), it))?;
            let path = path.display().to_string().replace('%', "%25");
            format!("file://{}", path.replace('?', "%3F").replace('#', "%23"))
        }
    })
}

fn failure(error: BackupError) -> Failure {
    use BackupError as E;
    match &error {
        E::InvalidUrl { .. } => Exit::Usage.because(error),
        E::KeyNeeded { .. } => Exit::Failed.because(error).hint("pass the key with --key-file"),
        E::Missing { .. } | E::Damaged { .. } => Exit::Problems.because(error).hint(
            "an earlier point may be intact; see `duractor backup list` and `restore --time`",
        ),
        E::NotRestorable { .. } | E::NoSuchBackup { .. } => {
            Exit::Rejected.because(error).hint("`duractor backup list` shows what can be restored")
        }
        E::Empty { .. }
        | E::Restore(
            RestoreError::NotEmpty { .. }
            | RestoreError::OtherRestore { .. }
            | RestoreError::DatabaseNotEmpty { .. }
            | RestoreError::InUse { .. },
        ) => Exit::Rejected.because(error),
        _ => Exit::Failed.because(error),
    }
}

/// Returns a function that draws progress on a terminal until it is dropped.
fn show_progress(out: &Output) -> impl Fn(Progress) + Send + Sync + 'static {
    let bar = progress_bar(!out.json, 1, "[{bar:30}] {bytes} of {total_bytes}, {eta} left");
    move |Progress { done, total, .. }| {
        bar.set_length(total);
        bar.set_position(done);
    }
}

pub(crate) fn show_catalog(out: &Output, backups: &Backups) {
    let ranges = backups.ranges.iter();
    let ranges = ranges.map(|it| row![exact_time(it.from_ms), exact_time(it.to_ms), it.lineage]);
    out.table(["RESTORABLE FROM", "TO", "LINEAGE"], ranges, "No backup is complete.");
    if !backups.fulls.is_empty() {
        out.line("");
        let fulls = backups.fulls.iter();
        let fulls =
            fulls.map(|it| row![it.name, exact_time(it.time_ms), it.events, bytes(it.bytes)]);
        out.table(["FULL BACKUP", "TIME", "EVENTS", "SIZE"], fulls, "");
    }
}

pub(crate) async fn list(out: &Output, from: &str, keys: &KeyArgs) -> Result {
    let location = open(from, keys)?;
    let mut backups = Backups::from(location.catalog().await.map_err(failure)?);
    backups.location = Some(location.name().to_owned());
    backups.now_ms = Env::production().clock.now().0;
    out.result(&backups, |backups| show_catalog(out, backups));
    Ok(())
}

pub(crate) async fn init(out: &Output, url: &str) -> Result {
    let location = Location::open(&url_of(url)?, None, Env::production()).map_err(failure)?;
    location.init().await.map_err(failure)?;
    let report = json!({ "location": location.name() });
    out.result(&report, |_| out.line(format!("{} is ready for use.", location.name())));
    Ok(())
}

pub(crate) async fn copy(out: &Output, from: &str, to: &str) -> Result {
    let open = |url| Location::open(&url_of(url)?, None, Env::production()).map_err(failure);
    let copied = open(from)?.copy_to(&open(to)?).await.map_err(failure)?;
    let report = json!({ "objects": copied.objects, "bytes": copied.bytes });
    let objects = count(copied.objects as usize, "object");
    out.result(&report, |_| out.line(format!("Copied {objects}, {}.", bytes(copied.bytes))));
    Ok(())
}

impl EraseFromBackups {
    pub(crate) async fn run(self, out: &Output) -> Result {
        let named = self.kind.as_ref().zip(self.entity_key.as_ref());
        let entity = named.map(|(kind, key)| EntityId::in_tenant(&self.tenant, kind, key));
        let entity = entity.transpose().map_err(|error| Exit::Usage.because(error))?;
        let location = open(&self.from, &self.keys)?;
        let Some(entity) = entity else {
            let warning = "No backup in the location will restore the entities that the cluster \
                           which last wrote there has erased.";
            out.confirm(self.yes, warning, "erase")?;
            let count = location.repeat_erasures().await.map_err(failure)?;
            let report = json!({ "location": location.name(), "count": count });
            out.result(&report, |_| out.line(format!("Erased from all backups there: {count}")));
            return Ok(());
        };
        let warning = "No backup in the location will restore the entity, even if it still exists.";
        out.confirm(self.yes, warning, "erase")?;
        location.erase(std::slice::from_ref(&entity)).await.map_err(failure)?;
        let report = json!({ "location": location.name(), "erased": entity.to_string() });
        out.result(&report, |_| out.line(format!("{entity} is erased from all backups there.")));
        Ok(())
    }
}

impl VerifyBackup {
    pub(crate) async fn run(self, out: &Output) -> Result {
        let mut verify = open(&self.from, &self.keys)?.verify().on_progress(show_progress(out));
        let parent = self.scratch.unwrap_or_else(std::env::temp_dir);
        let scratch = self.deep.then(|| tempfile::tempdir_in(&parent)).transpose();
        let scratch = scratch.map_err(|error| Failure::file(&parent, error))?;
        if let Some(scratch) = &scratch {
            verify = verify.deep(scratch.path());
        }
        let verified = verify.run().await.map_err(failure)?;
        let mut found: Vec<_> = verified.problems.iter().map(ToString::to_string).collect();
        let redundancy = verified.redundancy.as_ref();
        found.extend(redundancy.into_iter().flat_map(|it| it.faults.clone()));
        let spare = redundancy.map(|it| it.spare_locations);
        let report = json!({
            "full_backups": verified.catalog.fulls.len(),
            "objects": verified.objects,
            "bytes": verified.bytes,
            "events_compared": verified.compared,
            "problems": found,
            "spare_locations": spare,
        });
        out.result(&report, |_| {
            found.iter().for_each(|problem| out.line(problem));
            out.line(format!(
                "Checked {} and the changes since: {}, {}.",
                count(verified.catalog.fulls.len(), "full backup"),
                count(verified.objects as usize, "data object"),
                bytes(verified.bytes)
            ));
            if let Some(events) = verified.compared {
                out.line(format!("Restored and compared {}.", count(events as usize, "event")));
            }
            if found.is_empty() {
                out.line("The backups are intact.");
            } else if verified.problems.is_empty() {
                out.line("The backups can still be restored.");
            }
            if let Some(spare) = spare.filter(|_| verified.problems.is_empty()) {
                out.line(format!("Locations that can still fail without a loss: {spare}"));
            }
        });
        problems(found.len()).map_err(|it| {
            Exit::Problems.because(format!("{}; the first: {}", it.message, found[0]))
        })
    }
}

/// Loads the configuration of nodes that store their data in PostgreSQL.
fn load_database(files: &[PathBuf]) -> Result<Config> {
    let loader = files.iter().fold(Loader::new(), Loader::file).environment();
    let mut config = loader.load().map_err(|error| Exit::Usage.because(error))?;
    if config.journal.url.is_empty() {
        return Err(Exit::Usage.because("--database needs a configuration that sets journal.url"));
    }
    config.journal.set_backend(duractor_postgres::Postgres);
    Ok(config)
}

impl RestoreBackup {
    pub(crate) async fn run(self, out: &Output) -> Result {
        let target = match (self.time, self.backup) {
            (Some(time), _) => Target::Time(Timestamp(time)),
            (None, Some(name)) => Target::Backup(name),
            (None, None) => Target::Latest,
        };
        let database = self.database.as_deref().map(load_database).transpose()?;
        let env = Env::production();
        let keyring = match (self.keys.keyring()?, &database) {
            (None, Some(config)) => {
                config.encryption.keyring(&env).map_err(|it| Exit::Failed.because(it))?
            }
            (keyring, _) => keyring,
        };
        let location = Location::open(&url_of(&self.from)?, keyring, env).map_err(failure)?;
        let restore = location.restore(target).take_over(self.take_over);
        let restore = restore.on_progress(show_progress(out));
        let restored = match &database {
            Some(config) => restore.run_in_database(config),
            None => restore.run(self.data_dir.clone().unwrap_or_default()),
        };
        let restored = restored.await.map_err(failure)?;
        let data_dir = self.data_dir.map(|dir| dir.display().to_string());
        let lost: Vec<_> = restored.unrecoverable.iter().map(ToString::to_string).collect();
        let report = json!({
            "data_dir": data_dir,
            "point": exact_time(restored.point.0),
            "point_ms": restored.point.0,
            "current_until_ms": restored.current_until.0,
            "backup": restored.backup,
            "shards": restored.shards,
            "lineage": restored.lineage.number(),
            "paused": true,
            "unrecoverable": lost,
            "unread_mirror": restored.unread_mirror,
        });
        if let Some(mirror) = &restored.unread_mirror {
            out.note(format!("warning: {mirror} could not be read, and may have later backups"));
        }
        out.result(&report, |_| {
            out.fields([
                ("Restored to", exact_time(restored.point.0)),
                ("Unchanged until", exact_time(restored.current_until.0)),
                ("Full backup", restored.backup.clone()),
                ("Lineage", restored.lineage.number().to_string()),
                ("Deliveries and reminders", "paused until `duractor work resume`".to_owned()),
            ]);
            match &data_dir {
                Some(dir) => out.line(format!(
                    "Start a standalone node or node 1 on {dir}. Start any other nodes with empty \
                     directories."
                )),
                None => out.line("Start the nodes with this configuration."),
            }
            if !self.take_over {
                out.line("It backs up to this location only after `duractor backup take-over`.");
            }
            for entity in &lost {
                out.line(format!("{entity} will be quarantined: its snapshot was lost"));
            }
        });
        problems(lost.len())
    }
}
