//! `export`: the cluster's events as JSON lines.

use std::{
    fs::File,
    io::{self, BufWriter, IsTerminal, Write},
    path::{Path, PathBuf},
};

use axum::body::Body;
use clap::Args;
use duractor::{export::Marker, tenant::Tenant};
use flate2::{Compression, write::GzEncoder};
use indicatif::ProgressBar;
use serde::Deserialize;
use serde_json::json;

use super::{Remote, lines::Lines, query::Selection};
use crate::{
    client::{Client, Route},
    connection::Connection,
    failure::{Exit, Failure, Result},
    output::{self, Output},
    text::{count, escape_json},
};

/// The steps of the progress bar for each shard.
const STEPS: u64 = 256;

#[derive(Args)]
pub(crate) struct Export {
    /// Only entities of this tenant [default: all tenants; with a key, the default tenant]
    #[arg(long, value_name = "NAME")]
    tenant: Option<Tenant>,
    #[command(flatten)]
    selection: Selection,
    /// Write each entity's current state instead of its events; this cannot be imported
    #[arg(long, conflicts_with_all = ["since", "until", "divergent"])]
    states: bool,
    /// Create this file once the export is complete, instead of printing
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Replace the file if it exists
    #[arg(long, requires = "output")]
    force: bool,
    /// Compress with gzip; the default if the file's name ends with .gz
    #[arg(long)]
    gzip: bool,
    /// Only the events of a fenced primary site that its successor lacks
    #[arg(long, conflicts_with_all = ["tenant", "kind", "entity_key", "since", "until"])]
    divergent: bool,
}

/// Returns a progress bar, which is hidden unless a person is watching.
pub(super) fn progress_bar(is_wanted: bool) -> ProgressBar {
    output::progress_bar(is_wanted, 1, "[{bar:30}] {percent:>3}% {elapsed:>3} {wide_msg}")
}

impl Export {
    pub(crate) async fn run(mut self, mut connection: Connection, out: &Output) -> Result {
        let route = Route::api(if self.divergent { "site/divergent" } else { "export" });
        let route = self.selection.add_to(route, &mut connection)?;
        let remote = Remote { client: Client::new(&connection)?, out };
        if self.divergent && self.selection.entity_key.is_some() {
            return Err(Exit::Usage.because("--divergent cannot be limited to a key"));
        }
        let route = route.query("tenant", self.tenant.as_ref());
        let route = route.query("states", self.states.then_some(true));
        match self.output.as_deref().filter(|path| *path != Path::new("-")) {
            Some(path) => self.save(&remote, route, path).await,
            None => self.print(&remote, route).await,
        }
    }

    async fn print(&self, remote: &Remote<'_>, route: Route) -> Result {
        let is_terminal = io::stdout().is_terminal();
        if self.gzip && is_terminal {
            return Err(Exit::Usage.because("--gzip needs --output, or a redirection"));
        }
        let bar = progress_bar(!remote.out.json && !is_terminal);
        match download(&remote.client, route, (io::stdout(), self.gzip), bar).await {
            Ok(0) if self.states => remote.out.note("no matching entities"),
            Ok(0) => remote.out.note("no matching events"),
            Ok(_) => {}
            // The reader chose to stop reading.
            Err(Stop::Write(error)) if error.kind() == io::ErrorKind::BrokenPipe => {}
            Err(Stop::Write(error)) => return Err(Failure::file(Path::new("the output"), error)),
            Err(Stop::Failed(failure)) => return Err(failure),
        }
        Ok(())
    }

    /// Writes to a temporary file, so that the name never belongs to an incomplete export.
    async fn save(&self, remote: &Remote<'_>, route: Route, path: &Path) -> Result {
        let failed = |error: io::Error| Failure::file(path, error);
        match path.symlink_metadata() {
            Ok(found) if !found.is_file() => {
                return Err(Failure::file(path, "not a regular file; redirect the output instead"));
            }
            Ok(_) if !self.force => {
                return Err(Failure::file(path, "the file exists; --force replaces it"));
            }
            _ => {}
        }
        let dir = path.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new("."));
        let file = tempfile::Builder::new().prefix("export-").suffix(".partial").tempfile_in(dir);
        let file = file.map_err(failed)?;
        let gzip = self.gzip || path.extension().is_some_and(|it| it == "gz");
        let bar = progress_bar(!remote.out.json);
        let lines = match download(&remote.client, route, (file.as_file(), gzip), bar).await {
            Ok(lines) => lines,
            Err(Stop::Write(error)) => return Err(failed(error)),
            Err(Stop::Failed(failure)) => return Err(failure),
        };
        file.as_file().sync_all().map_err(failed)?;
        let kept = if self.force { file.persist(path) } else { file.persist_noclobber(path) };
        kept.map_err(|error| failed(error.error))?;
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed)?;
        let name = path.display().to_string();
        remote.out.result(&json!({ "file": name, "lines": lines }), |_| {
            remote.out.line(format!("Exported {} to {name}.", count(lines as usize, "record")));
        });
        Ok(())
    }
}

/// The reason why a download ended early.
enum Stop {
    Write(io::Error),
    Failed(Failure),
}

fn incomplete(cause: &str) -> Stop {
    Stop::Failed(Exit::Unreachable.because(format!("the export is incomplete: {cause}")))
}

/// Writes an export, compressed if asked, and returns its number of events and snapshots.
async fn download(
    client: &Client,
    route: Route,
    (file, gzip): (impl Write, bool),
    bar: ProgressBar,
) -> std::result::Result<u64, Stop> {
    let body = client.download(route).await.map_err(Stop::Failed)?;
    let mut file = BufWriter::new(file);
    let lines = if gzip {
        let mut packed = GzEncoder::new(&mut file, Compression::default());
        let lines = copy(client, body, &mut packed, &bar).await?;
        packed.finish().map_err(Stop::Write)?;
        lines
    } else {
        copy(client, body, &mut file, &bar).await?
    };
    file.flush().map_err(Stop::Write)?;
    Ok(lines)
}

/// Copies whole lines up to the end marker.
async fn copy(
    client: &Client,
    body: Body,
    file: &mut dyn Write,
    bar: &ProgressBar,
) -> std::result::Result<u64, Stop> {
    let mut response = Lines::new(client, body);
    let mut shards = 0;
    let mut lines = 0_u64;
    loop {
        let (line, marker) = response.next().await.map_err(|cause| incomplete(&cause))?;
        write_line(file, line).map_err(Stop::Write)?;
        match marker {
            Some(Marker::Start { shards: count, .. }) => shards = count,
            Some(Marker::End { .. }) => return Ok(lines),
            Some(Marker::Failed { error }) => return Err(incomplete(&error)),
            _ => lines += 1,
        }
        if lines % 256 == 1 && !bar.is_hidden() {
            bar.set_length(u64::from(shards) * STEPS);
            bar.set_position(position(line, shards).unwrap_or_default());
            bar.set_message(format!("exported {lines} records"));
        }
    }
}

/// Writes a line without characters that could control a terminal.
fn write_line(file: &mut dyn Write, line: &[u8]) -> io::Result<()> {
    match line.trim_ascii_end().iter().all(|byte| matches!(byte, b' '..=b'~')) {
        true => file.write_all(line),
        false => writeln!(file, "{}", escape_json(&String::from_utf8_lossy(line))),
    }
}

/// Returns how far an export has come at a line. It reads the shards in turn, each in the order of
/// its entities' hashes.
fn position(line: &[u8], shards: u16) -> Option<u64> {
    #[derive(Deserialize)]
    struct Named {
        kind: String,
        key: String,
        #[serde(default)]
        tenant: Tenant,
    }
    let Named { kind, key, tenant } = serde_json::from_slice(line).ok()?;
    let entity = tenant.entity_id(&kind, &key).ok()?;
    Some(u64::from(entity.shard(shards).0) * STEPS + entity.hash64() / (u64::MAX / STEPS))
}
