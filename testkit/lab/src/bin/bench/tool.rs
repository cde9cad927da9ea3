//! The parts that `bench` and `crash` share.

use std::{error::Error, fs, io, path::Path, process::ExitCode, time::Duration};

use duractor::NodeBuilder;
use duractor_lab::process::Node;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::{
    runtime::Runtime,
    signal::unix::{SignalKind, signal},
    task::JoinSet,
};

/// An error that aborts the program.
pub(crate) type Failure = Box<dyn Error + Send + Sync>;
pub(crate) type Result<T = (), E = Failure> = std::result::Result<T, E>;

/// The name of the program, which starts its messages.
const PROGRAM: &str = env!("CARGO_BIN_NAME");

/// Returns the program's exit code, and prints its failure.
pub(crate) fn exit_code(result: Result<ExitCode>) -> ExitCode {
    result.unwrap_or_else(|failure| {
        eprintln!("{PROGRAM}: {failure}");
        ExitCode::FAILURE
    })
}

/// Runs the work of a child process.
pub(crate) fn run_child(work: impl Future<Output = Result>) -> Result<ExitCode> {
    Runtime::new()?.block_on(work).map(|()| ExitCode::SUCCESS)
}

/// Runs `work` in a new directory below `parent`, until it ends or a signal arrives. The directory
/// is removed only after the runtime has shut down, which stops all writers, even after Ctrl-C.
pub(crate) fn run_in_dir(
    parent: &Path,
    work: impl AsyncFnOnce(&Path) -> Result<ExitCode>,
) -> Result<ExitCode> {
    let runtime = Runtime::new()?;
    fs::create_dir_all(parent)?;
    let dir = tempfile::Builder::new().prefix(&format!("{PROGRAM}-")).tempdir_in(parent)?;
    let code = runtime.block_on(async {
        let mut terminated = signal(SignalKind::terminate())?;
        tokio::select! {
            biased;
            result = work(dir.path()) => result,
            _ = tokio::signal::ctrl_c() => Ok(ExitCode::from(130)),
            _ = terminated.recv() => Ok(ExitCode::from(143)),
        }
    });
    runtime.shutdown_timeout(Duration::from_secs(10));
    remove(&dir.keep());
    code
}

/// Removes a directory. Retries because a log thread or a killed worker may still create files.
fn remove(dir: &Path) {
    for _ in 0..1000 {
        match fs::remove_dir_all(dir) {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            Err(error) => {
                return eprintln!("{PROGRAM}: failed to remove {}: {error}", dir.display());
            }
            Ok(()) => {}
        }
    }
}

/// Parses the value of `--nodes`.
pub(crate) fn nodes(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(nodes @ (1 | 3..=7)) => Ok(nodes),
        _ => Err("must be 1, or 3 to 7".into()),
    }
}

/// Returns a progress bar, which draws nothing if stderr is not a terminal.
pub(crate) fn progress_bar(length: Option<u64>, template: &str) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(length, ProgressDrawTarget::stderr());
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style.progress_chars("=> "));
    }
    bar
}

/// Waits for all tasks, or for the first one that fails.
pub(crate) async fn finish(mut tasks: JoinSet<Result>) -> Result {
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(())
}

/// Returns the builder of a node that hosts entities on a process's bare journal and links.
pub(crate) fn host_builder(node: &Node) -> NodeBuilder {
    let groups = node.journal.clone();
    duractor::Node::builder(&node.config.dir)
        .journal(node.journal.clone())
        .replicas(node.transport(), move |shard| groups.group(shard).voters)
}
