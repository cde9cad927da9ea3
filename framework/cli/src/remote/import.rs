//! `import`: checking a file of JSON lines, and then writing it in batches.

use std::{
    fs::File,
    io::{self, Cursor, Read},
    path::{Path, PathBuf},
    time::Duration,
};

use axum::body::Bytes;
use clap::Args;
use duractor::{
    export::{Import, ImportBatch, ImportError, ImportReport, ImportStep},
    tenant::Tenant,
};
use duractor_admin::api::User;
use flate2::read::MultiGzDecoder;
use indicatif::ProgressBar;
use tokio::time::sleep;

use super::{Remote, Why, export::progress_bar};
use crate::{
    client::{JSON_LINES, Route},
    failure::{Exit, Failure, Result},
    output::Output,
    text::{count, name},
};

/// How often a batch is repeated after a failure that may pass, a second apart.
const RETRIES: usize = 2;

#[derive(Args)]
pub(crate) struct ImportFile {
    /// The JSON lines, optionally compressed with gzip; - for standard input
    file: PathBuf,
    /// Import all lines into this tenant; they must not name another
    #[arg(long, value_name = "NAME")]
    tenant: Option<Tenant>,
    /// Check every line and say what would be written, but write nothing
    #[arg(long)]
    dry_run: bool,
    /// Where to sort a file of more than 8 MiB [default: TMPDIR, or /tmp]
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
    #[command(flatten)]
    why: Why,
}

impl ImportFile {
    /// Opens the input, and recognizes gzip by its first bytes.
    fn open(&self, bar: &ProgressBar) -> io::Result<Box<dyn Read>> {
        let mut input: Box<dyn Read> = if self.file == Path::new("-") {
            bar.set_length(u64::MAX);
            Box::new(io::stdin())
        } else {
            let file = File::open(&self.file)?;
            bar.set_length(file.metadata()?.len());
            Box::new(bar.wrap_read(file))
        };
        let mut start = Vec::new();
        input.by_ref().take(2).read_to_end(&mut start)?;
        let is_gzip = start == [0x1f, 0x8b];
        let whole = Cursor::new(start).chain(input);
        Ok(if is_gzip { Box::new(MultiGzDecoder::new(whole)) } else { Box::new(whole) })
    }
}

impl Remote<'_> {
    pub(crate) async fn import(&self, command: ImportFile) -> Result {
        // Fail before a large file has been sorted if the node or the user cannot import.
        let user: User = self.client.get(Route::api("whoami")).await?.value;
        let tenant = command.tenant.clone().or(user.tenant);
        let mut empty = ImportBatch::new(ImportStep::Check, 0, Vec::new());
        empty.tenant.clone_from(&tenant);
        self.send_batch(empty, &command.why, 0).await?;
        let bar = progress_bar(!self.out.json);
        bar.set_message("reading");
        let input = command.open(&bar).map_err(|error| Failure::file(&command.file, error))?;
        let dir = command.temp_dir.clone().unwrap_or_else(std::env::temp_dir);
        let result = match Import::read(input, || tempfile::tempfile_in(&dir)) {
            Ok(import) => {
                let import = tenant.into_iter().fold(import, Import::into_tenant);
                self.send_all(import.dry_run(command.dry_run), &command.why, &bar).await?
            }
            Err(error) => Err(error),
        };
        bar.finish_and_clear();
        let report = result.map_err(|error| failure(self.out, &error))?;
        self.out.result(&report, |report| show(self.out, report, command.dry_run));
        Ok(())
    }

    async fn send_all(
        &self,
        mut import: Import,
        why: &Why,
        bar: &ProgressBar,
    ) -> Result<std::result::Result<ImportReport, ImportError>> {
        loop {
            let batch = match import.next_batch() {
                Ok(Some(batch)) => batch,
                Ok(None) => return Ok(import.finish()),
                Err(error) => return Ok(Err(error)),
            };
            let step = batch.step;
            let (done, total) = import.progress();
            let doing = match step {
                ImportStep::Check => "checking",
                ImportStep::Write => "writing",
                _ => "scheduling the pending work of",
            };
            bar.set_length(total);
            bar.set_position(done);
            bar.set_message(format!("{doing} {}", count(total as usize, "line")));
            let report = self.send_batch(batch, why, RETRIES).await;
            import.record(report.map_err(|failure| match step {
                ImportStep::Check => failure,
                _ => Exit::OutcomeUnknown.because(failure.message).hint(
                    "a part of the file may have been imported; repeat the command to complete it",
                ),
            })?);
        }
    }

    async fn send_batch(
        &self,
        batch: ImportBatch,
        why: &Why,
        retries: usize,
    ) -> Result<ImportReport> {
        let step = batch.step;
        let text = Bytes::from(batch.text);
        let mut retries = 0..retries;
        let route =
            Route::api("import").query("step", Some(name(step))).query("tenant", batch.tenant);
        let route = route.query("after", Some(batch.after)).query("reason", why.reason.as_ref());
        loop {
            let failure = match self.client.post_as(&route, JSON_LINES, text.clone()).await {
                Ok(reply) => return Ok(reply.value),
                Err(failure) => failure,
            };
            match failure.exit {
                Exit::Unreachable | Exit::OutcomeUnknown if retries.next().is_some() => {
                    sleep(Duration::from_secs(1)).await;
                }
                Exit::OutcomeUnknown if step == ImportStep::Check => {
                    let cause = failure.message.trim_end_matches("; the change may have been made");
                    return Err(Exit::Unreachable.because(cause));
                }
                _ => return Err(failure),
            }
        }
    }
}

fn failure(out: &Output, error: &ImportError) -> Failure {
    if let lines @ [_, _, ..] = error.bad_lines() {
        lines.iter().for_each(|bad| out.note(bad));
    }
    match error {
        ImportError::BadLines(_) => Exit::Rejected.because(error),
        ImportError::Overtaken(_) => Exit::OutcomeUnknown.because(error),
        ImportError::Scratch(_) => {
            Exit::Failed.because(error).hint("choose a directory with enough space with --temp-dir")
        }
        _ => Exit::Failed.because(error),
    }
}

fn show(out: &Output, report: &ImportReport, dry_run: bool) {
    let of = |number: u64, noun| count(number as usize, noun);
    let mut written = of(report.events, "event");
    if report.snapshots > 0 {
        written += &format!(" and {}", of(report.snapshots, "snapshot"));
    }
    let skipped = format!("{} that the cluster already has", of(report.skipped, "line"));
    out.line(match dry_run {
        true => format!("Dry run: would import {written}, and skip {skipped}."),
        false => format!("Imported {written}, and skipped {skipped}."),
    });
    if report.paused > 0 {
        out.line(format!(
            "Entities whose pending deliveries, reminders and calls are paused: {}. Run `duractor \
             work resume` if that work should run in this cluster.",
            report.paused
        ));
    }
    for (lines, warning) in [
        (report.erased, "left out, because the entity is erased"),
        (report.uncompared, "skipped without a comparison, because the cluster has deleted it"),
        (report.unchecked, "taken from its bytes alone, because no stored schema fits its version"),
    ] {
        if lines > 0 {
            out.note(format!("warning: {}: {warning}", of(lines, "line")));
        }
    }
}
