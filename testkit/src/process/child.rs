//! One node process: start, kill, freeze and stop.

use std::{
    io,
    os::unix::process::ExitStatusExt,
    path::PathBuf,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use serde::de::DeserializeOwned;
use tokio::{net::TcpListener, process::Command, sync::Mutex, time::timeout};

use super::{
    Failure,
    control::{CallError, Control},
    wire::{Hello, NodeConfig, Request},
};

/// Timeout for a node to open its data and links.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a node to close them.
const STOP: Duration = Duration::from_secs(30);

/// Environment variable that holds the node configuration when a test binary runs as a node.
pub const NODE_OF_A_TEST: &str = "DURACTOR_TEST_NODE";

/// The program to start for each node.
#[derive(Debug, Clone)]
pub enum Program {
    /// A tool, started as `program node CONFIG`.
    Tool(PathBuf),
    /// One test of a test binary, with the configuration in [`NODE_OF_A_TEST`].
    Test {
        /// Path of the test binary.
        path: PathBuf,
        /// The test's name.
        name: String,
    },
}

impl Program {
    fn command(&self, config: &str) -> Command {
        match self {
            Self::Tool(path) => {
                let mut command = Command::new(path);
                command.arg("node").arg(config);
                command
            }
            Self::Test { path, name } => {
                let mut command = Command::new(path);
                command.args([name, "--exact", "--nocapture", "--include-ignored"]);
                command.env(NODE_OF_A_TEST, config);
                command
            }
        }
    }
}

/// A node process, which is killed when this value is dropped.
pub struct Child {
    /// The node's identity and listen address.
    pub hello: Hello,
    /// The process id.
    pub pid: u32,
    control: Control,
    process: Mutex<tokio::process::Child>,
}

impl Child {
    /// Starts a node and waits until it listens. Calls `spawned` with the process id before
    /// waiting.
    ///
    /// # Errors
    ///
    /// Fails if the node does not start, or exits before it is ready.
    pub async fn start(
        program: &Program,
        mut config: NodeConfig,
        spawned: impl FnOnce(u32),
    ) -> Result<Self, Failure> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        config.control = listener.local_addr()?.to_string();
        let mut process = program
            .command(&serde_json::to_string(&config)?)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let pid = process.id().ok_or("the node exited immediately")?;
        spawned(pid);
        let ready = async {
            let (stream, _) = listener.accept().await?;
            Ok::<_, Failure>(Control::accept(stream).await?)
        };
        let (control, hello) = tokio::select! {
            biased;
            ready = timeout(START_TIMEOUT, ready) => {
                ready.map_err(|_| format!("node {} is not ready after {START_TIMEOUT:?}", config.me))??
            }
            status = process.wait() => {
                return Err(format!("node {} exited unexpectedly with {}", config.me, status?).into());
            }
        };
        Ok(Self { hello, pid, control, process: Mutex::new(process) })
    }

    /// Sends a request to the node and waits up to `longest` for the response.
    ///
    /// # Errors
    ///
    /// See [`CallError`].
    pub async fn call<T: DeserializeOwned>(
        &self,
        request: &Request,
        longest: Duration,
    ) -> Result<T, CallError> {
        self.control.call(request, longest).await
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    ///
    /// Returns any operating system error.
    pub async fn kill(&self) -> io::Result<()> {
        self.process.lock().await.kill().await
    }

    /// Sends SIGSTOP, which pauses the process with all of its state.
    ///
    /// # Errors
    ///
    /// Returns any operating system error, for example if the process no longer exists.
    pub fn freeze(&self) -> io::Result<()> {
        self.signal(Signal::STOP)
    }

    /// Sends SIGCONT, which resumes the process.
    ///
    /// # Errors
    ///
    /// See [`freeze`](Self::freeze).
    pub fn thaw(&self) -> io::Result<()> {
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
        Ok(kill_process(pid, signal)?)
    }

    /// Stops the node gracefully, closing its journal and links, and waits for it to exit.
    ///
    /// # Errors
    ///
    /// Fails if the node does not exit in time, or exits with an error.
    pub async fn stop(&self) -> Result<(), Failure> {
        // The response may be lost as the process exits; the exit status is more reliable.
        let _ = self.call::<()>(&Request::Stop, STOP).await;
        let status =
            timeout(STOP, self.ended()).await.map_err(|_| "the node did not stop in time")??;
        if status.success() { Ok(()) } else { Err(format!("the node exited with {status}").into()) }
    }

    /// Returns the exit status if the process has exited.
    ///
    /// # Errors
    ///
    /// Returns any operating system error.
    pub async fn has_ended(&self) -> io::Result<Option<ExitStatus>> {
        self.process.lock().await.try_wait()
    }

    /// Waits for the process to exit. Returns its exit status, or `None` if it was killed by
    /// SIGKILL.
    ///
    /// # Errors
    ///
    /// Returns any operating system error.
    pub async fn fell(&self) -> io::Result<Option<ExitStatus>> {
        let status = self.ended().await?;
        let killed = ExitStatusExt::signal(&status) == Some(Signal::KILL.as_raw());
        Ok((!killed).then_some(status))
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    ///
    /// Returns any operating system error.
    pub async fn ended(&self) -> io::Result<ExitStatus> {
        self.process.lock().await.wait().await
    }
}
