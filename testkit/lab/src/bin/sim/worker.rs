//! Worker processes, which run this program again for a range of seeds. This isolates crashes and
//! memory growth.

use std::process::{Output, Stdio};

use duractor_lab::what::What;
use tokio::{process::Command, time::timeout};

use crate::{Args, prelude::*};

/// The job of one worker process.
pub(crate) struct Worker {
    pub(crate) what: What,
    pub(crate) first: u64,
    /// At least one.
    pub(crate) seeds: u64,
    pub(crate) threads: usize,
    /// Timeout after which the process is killed.
    pub(crate) longest: Duration,
}

impl Worker {
    /// Runs the process and returns its JSON output, or a description of why it produced none.
    pub(crate) fn run(&self, program: &Path, args: &Args) -> Result<Value, String> {
        let Self { what, first, seeds, threads, longest } = *self;
        let again = format!("--scenario {} --seed {first} --seeds {seeds}", what.name());
        let line = format!("{again} --json --threads {threads} --per-process {seeds}");
        let mut command = Command::new(program);
        command.args(line.split(' '));
        command.args(args.twice.then_some("--twice")).args(args.hashes.then_some("--hashes"));
        let result = output(&mut command, longest).and_then(|output| {
            serde_json::from_slice(&output.stdout).map_err(|error| {
                let stderr = String::from_utf8_lossy(&output.stderr);
                let stderr: Vec<_> = stderr.lines().collect();
                let stderr = stderr[stderr.len().saturating_sub(20)..].join("\n");
                format!("exited with {} ({error}):\n{stderr}", output.status)
            })
        });
        let last = first + seeds - 1;
        result.map_err(|how| format!("seeds {first} to {last}: their process (sim {again}) {how}"))
    }
}

/// Returns the failing seeds and their violations from a process's output.
pub(crate) fn found(result: &Value) -> impl Iterator<Item = (u64, String)> {
    result["found"].as_array().into_iter().flatten().map(|found| {
        let text = found["what"].as_str().unwrap_or_default().to_owned();
        (found["seed"].as_u64().unwrap_or(0), text)
    })
}

/// Returns the named counts under `key` in a process's output.
pub(crate) fn counted<'a>(result: &'a Value, key: &str) -> Vec<(&'a str, u64)> {
    let counts = result[key].as_object().into_iter().flatten();
    counts.map(|(name, count)| (name.as_str(), count.as_u64().unwrap_or(0))).collect()
}

/// Runs a process and returns its output. Fails if it cannot be started, or if it exceeds `longest`
/// and is killed.
fn output(command: &mut Command, longest: Duration) -> Result<Output, String> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("was not started: {error}"))?;
    let command = command.stdin(Stdio::null()).kill_on_drop(true);
    match runtime.block_on(async { timeout(longest, command.output()).await }) {
        Ok(output) => output.map_err(|error| format!("failed to start: {error}")),
        Err(_) => Err(format!("did not exit within {longest:?} and was killed")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hung_process_is_killed() {
        let mut command = Command::new("sleep");
        let ended = output(command.arg("3600"), Duration::from_millis(50));
        assert!(ended.is_err_and(|how| how.contains("was killed")));
    }
}
