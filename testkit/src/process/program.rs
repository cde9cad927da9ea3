//! Any program as a child process: its output, its signals and its end.

use std::{io, os::unix::process::ExitStatusExt, process::ExitStatus, time::Duration};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, BufReader},
    process::{Child, Command},
    sync::{Mutex, mpsc},
    time::{Instant, sleep, timeout},
};

use super::Failure;

/// A limit on waiting for a process, so that a broken one causes a failure instead of a hang.
pub const PATIENCE: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Repeats `check` until it succeeds. Returns its last error if that takes longer than `limit`.
pub async fn poll<T, E>(
    limit: Duration,
    mut check: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, E> {
    let deadline = Instant::now() + limit;
    loop {
        match check().await {
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

/// A child process. Dropping it kills the process, and its process group if it leads one.
pub struct Process {
    /// The process id.
    pub pid: u32,
    /// The standard output, if the process is [watched](Self::watch).
    pub output: Printed,
    /// The standard error, if the process is [watched](Self::watch).
    pub log: Printed,
    child: Mutex<Child>,
}

impl Process {
    /// Starts a program with the standard streams that `command` has.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        let child = command.spawn().map_err(|error| {
            let program = command.as_std().get_program().display();
            io::Error::new(error.kind(), format!("cannot start {program}: {error}"))
        })?;
        let pid = child.id().ok_or(io::ErrorKind::NotFound)?;
        Ok(Self {
            pid,
            output: Printed::default(),
            log: Printed::default(),
            child: Mutex::new(child),
        })
    }

    /// Starts a program and records what it prints. Its log is also copied to this process's.
    pub fn watch(command: &mut Command) -> io::Result<Self> {
        let piped = std::process::Stdio::piped;
        let mut process = Self::spawn(command.stdout(piped()).stderr(piped()))?;
        let Child { stdout, stderr, .. } = process.child.get_mut();
        let (output, log) = stdout.take().zip(stderr.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        (process.output, process.log) = (Printed::read(output, false), Printed::read(log, true));
        Ok(process)
    }

    /// Sends SIGSTOP, which pauses the process with all of its state.
    pub fn freeze(&self) -> io::Result<()> {
        self.signal(Signal::STOP)
    }

    /// Sends SIGCONT, which resumes the process.
    pub fn thaw(&self) -> io::Result<()> {
        self.signal(Signal::CONT)
    }

    /// Sends SIGTERM, and waits for the process to exit. Fails unless it does so successfully.
    pub async fn terminate(&self) -> Result<(), Failure> {
        self.signal(Signal::TERM)?;
        self.succeeded(PATIENCE).await
    }

    /// Sends SIGKILL and waits for the process to exit, unless it has already.
    pub async fn kill(&self) -> io::Result<()> {
        self.child.lock().await.kill().await
    }

    /// Returns the exit status if the process has exited.
    pub async fn has_ended(&self) -> io::Result<Option<ExitStatus>> {
        self.child.lock().await.try_wait()
    }

    /// Waits for the process to exit, for at most `limit`.
    pub async fn ended(&self, limit: Duration) -> Result<ExitStatus, Failure> {
        let ended = timeout(limit, async { self.child.lock().await.wait().await }).await;
        Ok(ended.map_err(|_| format!("process {} did not exit within {limit:?}", self.pid))??)
    }

    /// Like [`ended`](Self::ended), but fails unless the exit status is success.
    pub async fn succeeded(&self, limit: Duration) -> Result<(), Failure> {
        match self.ended(limit).await? {
            status if status.success() => Ok(()),
            status => Err(format!("process {} exited with {status}", self.pid).into()),
        }
    }

    /// Waits for a process that was killed. Returns its exit status if it had exited by itself.
    pub async fn fell(&self) -> Result<Option<ExitStatus>, Failure> {
        let status = self.ended(PATIENCE).await?;
        Ok((status.signal() != Some(Signal::KILL.as_raw())).then_some(status))
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(self.unreaped().ok_or(io::ErrorKind::NotFound)?, signal)?)
    }

    /// Returns the process id, unless another process may have it by now.
    fn unreaped(&self) -> Option<Pid> {
        let is_reaped = self.child.try_lock().is_ok_and(|child| child.id().is_none());
        Pid::from_raw(self.pid.cast_signed()).filter(|_| !is_reaped)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let Some(pid) = self.unreaped() else { return };
        let _ = kill_process_group(pid, Signal::KILL);
        if kill_process(pid, Signal::KILL).is_ok() {
            // The caller may remove the process's files next. Tokio reaps it later.
            let exited = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            let _ = rustix::process::waitid(WaitId::Pid(pid), exited);
        }
    }
}

/// The lines that a process prints to one stream: those to come, and the text of the earlier ones.
pub struct Printed(Mutex<(mpsc::UnboundedReceiver<String>, String)>);

impl Default for Printed {
    /// Returns a stream that is empty and has ended.
    fn default() -> Self {
        Self(Mutex::new((mpsc::unbounded_channel().1, String::new())))
    }
}

impl Printed {
    fn read(pipe: impl AsyncRead + Send + Unpin + 'static, is_copied: bool) -> Self {
        let (sender, lines) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let (mut pipe, mut bytes) = (BufReader::new(pipe), Vec::new());
            while let Ok(1..) = pipe.read_until(b'\n', &mut bytes).await {
                let line = String::from_utf8_lossy(&std::mem::take(&mut bytes)).into_owned();
                if is_copied {
                    eprint!("{line}");
                }
                let _ = sender.send(line);
            }
        });
        Self(Mutex::new((lines, String::new())))
    }

    /// Waits for the next line that contains `text`, and returns the rest of that line. Fails if the
    /// stream ends first, or after [`PATIENCE`].
    pub async fn next(&self, text: &str) -> Result<String, Failure> {
        let ((lines, all), deadline) = (&mut *self.0.lock().await, Instant::now() + PATIENCE);
        while let Ok(Some(line)) = tokio::time::timeout_at(deadline, lines.recv()).await {
            all.push_str(&line);
            if let Some((_, rest)) = line.split_once(text) {
                return Ok(rest.trim_end().to_owned());
            }
        }
        Err(format!("the process did not print {text:?}, but {all:?}").into())
    }

    /// Returns everything that has been read from the stream so far.
    pub async fn so_far(&self) -> String {
        let (lines, all) = &mut *self.0.lock().await;
        all.extend(std::iter::from_fn(|| lines.try_recv().ok()));
        all.clone()
    }

    /// Waits until the stream ends, and returns all of it.
    pub async fn all(&self) -> String {
        let (lines, all) = &mut *self.0.lock().await;
        while let Some(line) = lines.recv().await {
            all.push_str(&line);
        }
        all.clone()
    }
}
