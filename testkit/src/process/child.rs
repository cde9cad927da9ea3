//! One node process with its control connection.

use std::{ops::Deref, path::PathBuf, process::Stdio, time::Duration};

use serde::de::DeserializeOwned;
use tokio::{net::TcpListener, process::Command};

use super::{
    Failure,
    control::{CallError, Control},
    program::Process,
    wire::{NodeConfig, Request},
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
    control: Control,
    process: Process,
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
        let mut command = program.command(&serde_json::to_string(&config)?);
        let process = Process::spawn(command.stdin(Stdio::null()).stdout(Stdio::null()))?;
        spawned(process.pid);
        let ready = async {
            let (stream, _) = listener.accept().await?;
            Ok::<_, Failure>(Control::accept(stream).await?)
        };
        let (control, _) = tokio::select! {
            biased;
            ready = ready => ready?,
            ended = process.ended(START_TIMEOUT) => return Err(match ended {
                Ok(status) => format!("node {} exited unexpectedly with {status}", config.me),
                Err(_) => format!("node {} is not ready after {START_TIMEOUT:?}", config.me),
            }.into()),
        };
        Ok(Self { control, process })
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

    /// Stops the node gracefully, closing its journal and links, and waits for it to exit.
    ///
    /// # Errors
    ///
    /// Fails if the node does not exit in time, or exits with an error.
    pub async fn stop(&self) -> Result<(), Failure> {
        // The response may be lost as the process exits; the exit status is more reliable.
        let _ = self.call::<()>(&Request::Stop, STOP).await;
        self.succeeded(STOP).await
    }
}

impl Deref for Child {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}
