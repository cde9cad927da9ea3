//! Trials on a single node: start a worker, kill it, verify its data directory.

use tokio::process::Command;

use crate::{
    cli::{Target, name},
    commands::Commands,
    entity, journal,
    prelude::*,
    streams::Streams,
    trials::{Fixture, Results},
};

/// A data directory that is reused for several trials, and its expected contents.
pub(crate) struct SingleNode {
    dir: PathBuf,
    seed: u64,
    streams: Streams,
    commands: Commands,
}

impl Fixture for SingleNode {
    const DIR: &str = "node";

    async fn start(_: &Args, dir: &Path, rng: &mut Rng) -> Result<Self> {
        let (streams, commands) = (Streams::new(), Commands::new());
        Ok(Self { dir: dir.to_owned(), seed: rng.next_u64(), streams, commands })
    }

    async fn trial(
        &mut self,
        args: &Args,
        run: u32,
        rng: &mut Rng,
        results: &mut Results,
    ) -> Result {
        let findings = &mut results.findings;
        let printed = Line::read(&self.run_and_kill(args, run, rng).await?)?;
        match args.target {
            Target::Journal => {
                self.streams.printed(&printed, findings);
                let read = journal::read(&self.dir, self.seed, findings).await?;
                self.streams.compare(run, &read, findings);
            }
            Target::Entity => {
                self.commands.printed(&printed, findings);
                entity::verify(&self.dir, self.seed, rng, &mut self.commands, findings).await?;
            }
        }
        Ok(())
    }
}

impl SingleNode {
    /// Starts a worker, kills it at a random time, and returns its output.
    async fn run_and_kill(&self, args: &Args, run: u32, rng: &mut Rng) -> Result<String> {
        let mut worker = Command::new(std::env::current_exe()?);
        worker.arg("worker").arg(&self.dir).args(["--target", &name(args.target)]);
        worker.args(["--folder-seed", &self.seed.to_string()]);
        worker.args(["--seed", &rng.next_u64().to_string(), "--run", &run.to_string()]);
        if let Some(plant) = args.plant {
            worker.args(["--plant", &name(plant)]);
        }
        let part = rng.below(1_000_000) as f64 / 1e6;
        let delay = Duration::from_secs_f64(0.002 + 0.198 * part * part);
        let worker = process::Process::watch(&mut worker)?;
        // One kill in four comes within 15 ms of the start, while the worker is still recovering.
        // The others wait for its first output, however busy the machine is.
        if part >= 0.25 {
            // A worker that stays silent is killed anyway.
            let _ = worker.output.next("").await;
        }
        sleep(delay).await;
        worker.kill().await?;
        match worker.fell().await? {
            None => Ok(worker.output.all().await),
            Some(status) => Err(format!("the worker exited on its own with {status}").into()),
        }
    }
}
