//! The server as a child process, which is started, killed and restarted in the same directory.

use std::{env, io, net::SocketAddr, path::Path, process::Stdio, time::Duration};

use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, ChildStderr, ChildStdout, Command},
    task::JoinHandle,
    time::timeout,
};

/// Timeout for a server to start.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a server to stop, which includes finishing requests and handing off its shards.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Default log filter of the servers, overridden by `RUST_LOG`. It hides reports of killed nodes
/// and failed calls, which are expected here, but keeps [`INCOMPLETE_HANDOFF`].
const LOG: &str = "warn,duractor::cluster=error,duractor::cluster::controller::execute=warn,\
                   duractor::net::link::dialer=error,\
                   duractor::services::activity=error,\
                   openraft=off,ractor_cluster=off";
/// The message that a node logs if it stops while still leading shards that other nodes could have
/// taken.
const INCOMPLETE_HANDOFF: &str = "not all leaderships were transferred";

/// The sections of the configuration whose variables the nodes of a cluster inherit.
const TUNING: [&str; 5] = ["CLUSTER_", "LOG_", "RECOVERY_", "SCRUB_", "TIMING_"];

/// A running server. It is killed when dropped.
pub(crate) struct Server {
    child: Child,
    /// Kept open while the server runs, because the server may write to it.
    stdout: BufReader<ChildStdout>,
    /// Completes when the server exits, and returns whether it logged [`INCOMPLETE_HANDOFF`].
    log: JoinHandle<bool>,
    pub(crate) address: SocketAddr,
}

impl Server {
    /// Runs `serve` of this executable or of `program`, with these arguments and environment
    /// variables, and waits until it listens.
    pub(crate) async fn start(
        program: Option<&Path>,
        arguments: &[String],
        variables: &[(&str, &str)],
    ) -> Result<Self, String> {
        let program = program.map_or_else(env::current_exe, |program| Ok(program.to_owned()));
        let program = program.map_err(|error| error.to_string())?;
        let level = env::var("RUST_LOG").unwrap_or_else(|_| LOG.to_owned());
        // Variables can tune the demo's cluster, but must not point a server at real data, or make a
        // standalone server join a real cluster.
        let is_member = arguments.iter().any(|argument| argument == "--config");
        let is_inherited = |name: &str| match name.strip_prefix("DURACTOR_") {
            Some(key) => is_member && TUNING.iter().any(|section| key.starts_with(section)),
            None => true,
        };
        let mut child = Command::new(program)
            .arg("serve")
            .args(arguments)
            .env_clear()
            .envs(env::vars_os().filter(|(name, _)| is_inherited(&name.to_string_lossy())))
            .env("RUST_LOG", level)
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("cannot start the server: {error}"))?;
        let stdout = child.stdout.take().ok_or("the server's stdout is not piped")?;
        let log = tokio::spawn(forward_log(
            child.stderr.take().ok_or("the server's stderr is not piped")?,
        ));
        let mut stdout = BufReader::new(stdout);
        let mut line = String::new();
        let read = timeout(START_TIMEOUT, stdout.read_line(&mut line)).await;
        read.map_err(|_| format!("the server did not start within {START_TIMEOUT:?}"))?
            .map_err(|error| error.to_string())?;
        let address = line.trim().strip_prefix("listening on http://");
        let address = address.and_then(|address| address.parse().ok());
        let Some(address) = address else {
            // The end of its log gives the reason.
            drop(child);
            let _ = log.await;
            return Err("the server exited before it started listening".to_owned());
        };
        Ok(Self { child, stdout, log, address })
    }

    /// Starts the service as a single node on a free port.
    pub(crate) async fn start_alone(
        data: &Path,
        more: &[String],
        variables: &[(&str, &str)],
    ) -> Result<Self, String> {
        let data = data.display().to_string();
        let arguments = ["--listen", "127.0.0.1:0", "--data", &data].map(str::to_owned);
        Self::start(None, &[&arguments, more].concat(), variables).await
    }

    /// Returns the URL of the admin API, which the server must have. Call it only once.
    pub(crate) async fn admin_url(&mut self) -> Result<String, String> {
        let mut line = String::new();
        self.stdout.read_line(&mut line).await.map_err(|error| error.to_string())?;
        let url = line.trim().strip_prefix("admin on ").ok_or("the server has no admin API")?;
        Ok(url.to_owned())
    }

    pub(crate) fn process_id(&self) -> u32 {
        self.child.id().unwrap_or_default()
    }

    /// Sends SIGTERM and waits for the server to exit. Fails unless it handed off all its shards.
    pub(crate) async fn terminate(mut self) -> Result<(), String> {
        let id = self.child.id().ok_or("the server has already exited")?.to_string();
        let signalled = Command::new("kill").args(["-TERM", &id]).status().await;
        if !signalled.map_err(|error| format!("cannot run `kill`: {error}"))?.success() {
            return Err(format!("cannot send SIGTERM to process {id}"));
        }
        let ended = timeout(STOP_TIMEOUT, self.child.wait()).await;
        let ended =
            ended.map_err(|_| format!("process {id} did not stop within {STOP_TIMEOUT:?}"))?;
        let status = ended.map_err(|error| error.to_string())?;
        if !status.success() {
            return Err(format!("process {id} stopped with {status}"));
        }
        match self.log.await.map_err(|error| error.to_string())? {
            true => Err(format!("process {id} stopped without handing off all its shards")),
            false => Ok(()),
        }
    }

    /// Kills the server with SIGKILL and waits for it to exit.
    pub(crate) async fn kill(mut self) -> io::Result<()> {
        self.child.kill().await
    }
}

/// Forwards a server's log until it exits. Returns whether the log contained
/// [`INCOMPLETE_HANDOFF`].
async fn forward_log(log: ChildStderr) -> bool {
    let mut lines = BufReader::new(log).lines();
    let mut left = false;
    while let Ok(Some(line)) = lines.next_line().await {
        left |= line.contains(INCOMPLETE_HANDOFF);
        eprintln!("{line}");
    }
    left
}
