//! The server as a child process: started, killed, started again on the same folder.

use std::{env, io, net::SocketAddr, path::Path, process::Stdio, time::Duration};

use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, ChildStderr, ChildStdout, Command},
    task::JoinHandle,
    time::timeout,
};

/// How long a server may take to start.
const START: Duration = Duration::from_secs(30);
/// How long a server may take to stop: it finishes requests, and hands over what it leads.
const STOP: Duration = Duration::from_secs(60);
/// What servers log unless `RUST_LOG` says otherwise: that a node is killed is no news here. That one stopped
/// with [`LEFT`] is.
const LOG: &str = "warn,duractor::cluster=error,duractor::cluster::controller::execute=warn,openraft=off,\
                   ractor_cluster=off";
/// What a node logs that stops and still leads something that others could have taken.
const LEFT: &str = "not everything could be handed over in time";

/// A running server. Killed when dropped.
pub(crate) struct Server {
    child: Child,
    /// Open as long as the server is, which may write to it.
    _stdout: BufReader<ChildStdout>,
    /// Ends with the server, and says whether it logged [`LEFT`].
    log: JoinHandle<bool>,
    pub(crate) address: SocketAddr,
}

impl Server {
    /// Starts the `serve` of a program, this one or another release of it, with these arguments and as this
    /// version of the application, and waits until it listens.
    pub(crate) async fn start(
        program: Option<&Path>,
        arguments: &[String],
        version: &str,
    ) -> Result<Self, String> {
        let program = program.map_or_else(env::current_exe, |program| Ok(program.to_owned()));
        let program = program.map_err(|error| error.to_string())?;
        let level = env::var("RUST_LOG").unwrap_or_else(|_| LOG.to_owned());
        let mut child = Command::new(program)
            .arg("serve")
            .args(arguments)
            .env("RUST_LOG", level)
            // As any setting, `node.version` may also come from the environment.
            .env("DURACTOR_NODE_VERSION", version)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("the server does not start: {error}"))?;
        let stdout = child.stdout.take().ok_or("the server has no output")?;
        let log = tokio::spawn(pass_on(child.stderr.take().ok_or("the server has no log")?));
        let (mut stdout, mut line) = (BufReader::new(stdout), String::new());
        let read = timeout(START, stdout.read_line(&mut line)).await;
        read.map_err(|_| format!("the server is not up within {START:?}"))?
            .map_err(|error| error.to_string())?;
        let address = line.trim().strip_prefix("listening on http://");
        let address = address.and_then(|address| address.parse().ok());
        let Some(address) = address else {
            // The end of its log says why.
            drop(child);
            let _ = log.await;
            return Err("the server ended before it listened".to_owned());
        };
        Ok(Self { child, _stdout: stdout, log, address })
    }

    /// The service on a single node, on a free port.
    pub(crate) async fn start_alone(data: &Path) -> Result<Self, String> {
        let data = data.display().to_string();
        let arguments = ["--listen", "127.0.0.1:0", "--data", &data].map(str::to_owned);
        Self::start(None, &arguments, "1.0.0").await
    }

    /// Tells it to stop (SIGTERM), and waits until it has. It must have handed over what it led.
    pub(crate) async fn terminate(mut self) -> Result<(), String> {
        let id = self.child.id().ok_or("the server is gone")?.to_string();
        let told = Command::new("kill").args(["-TERM", &id]).status().await;
        if !told.map_err(|error| format!("no program `kill`: {error}"))?.success() {
            return Err(format!("process {id} cannot be told to stop"));
        }
        let ended = timeout(STOP, self.child.wait()).await;
        let ended = ended.map_err(|_| format!("process {id} does not stop within {STOP:?}"))?;
        let status = ended.map_err(|error| error.to_string())?;
        if !status.success() {
            return Err(format!("process {id} stopped with {status}"));
        }
        match self.log.await.map_err(|error| error.to_string())? {
            true => Err(format!("process {id} stopped and did not hand over everything")),
            false => Ok(()),
        }
    }

    /// Kills it with SIGKILL, which no process can catch, and waits until it is gone.
    pub(crate) async fn kill(mut self) -> io::Result<()> {
        self.child.kill().await
    }
}

/// Passes on what a server logs, until it ends. Returns whether [`LEFT`] was there.
async fn pass_on(log: ChildStderr) -> bool {
    let (mut lines, mut left) = (BufReader::new(log).lines(), false);
    while let Ok(Some(line)) = lines.next_line().await {
        left |= line.contains(LEFT);
        eprintln!("{line}");
    }
    left
}
