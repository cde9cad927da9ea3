//! The provider that runs an external command.

use std::{
    io::{self, Read},
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use zeroize::Zeroizing;

use super::{
    error::EncryptionError,
    key::MasterKey,
    provider::{KeyProvider, read_limited},
};

/// The command's text is never shown, because it may contain credentials.
const ORIGIN: &str = "the key command";
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The most characters of the command's standard error that are reported.
const MAX_MESSAGE_CHARS: usize = 400;

/// Runs a command with `sh -c`, and reads keys from its standard output in the format of
/// [`MasterKey::parse`].
pub struct CommandKeys {
    command: String,
    timeout: Duration,
}

impl CommandKeys {
    /// Creates a provider that runs `command`, with a timeout of 30 seconds.
    pub fn new(command: impl Into<String>) -> Self {
        Self { command: command.into(), timeout: Duration::from_secs(30) }
    }

    /// Sets the time after which the command is killed.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    fn run(&self) -> io::Result<Zeroizing<Vec<u8>>> {
        let mut command = Command::new("/bin/sh");
        command.arg("-c").arg(&self.command).stdin(Stdio::null());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let output = self.wait(&mut child);
        // These do nothing if the command has exited.
        let _ = child.kill();
        let _ = child.wait();
        output
    }

    #[allow(clippy::disallowed_methods, reason = "an external process is never simulated")]
    fn wait(&self, child: &mut Child) -> io::Result<Zeroizing<Vec<u8>>> {
        let stdout = collect(child.stdout.take())?;
        let stderr = collect(child.stderr.take())?;
        let timed_out = || io::Error::other(format!("it did not finish within {:?}", self.timeout));
        let started = std::time::Instant::now();
        let left = || self.timeout.saturating_sub(started.elapsed());
        let output = stdout.recv_timeout(left()).map_err(|_| timed_out())??;
        let status = loop {
            match child.try_wait()? {
                Some(status) => break status,
                None if left().is_zero() => return Err(timed_out()),
                None => thread::sleep(POLL_INTERVAL),
            }
        };
        if status.success() {
            return Ok(output);
        }
        let message = stderr.recv_timeout(left()).ok().and_then(Result::ok).unwrap_or_default();
        Err(io::Error::other(format!("it failed with {status}{}", summary(&message))))
    }
}

impl KeyProvider for CommandKeys {
    fn keys(&self) -> Result<Vec<MasterKey>, EncryptionError> {
        let output = self.run().map_err(|error| EncryptionError::unavailable(ORIGIN, error))?;
        MasterKey::parse("the output of the key command", &output)
    }
}

/// Reads a pipe on its own thread.
fn collect(
    pipe: Option<impl Read + Send + 'static>,
) -> io::Result<mpsc::Receiver<io::Result<Zeroizing<Vec<u8>>>>> {
    let pipe = pipe.ok_or(io::ErrorKind::BrokenPipe)?;
    let (sender, receiver) = mpsc::channel();
    thread::Builder::new().spawn(move || drop(sender.send(read_limited(pipe))))?;
    Ok(receiver)
}

/// Formats a command's standard error as one line, without any word that could contain a key.
fn summary(stderr: &[u8]) -> String {
    let is_key_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '/' | '-' | '_');
    let may_be_key = |word: &str| word.split(|c| !is_key_char(c)).any(|run| run.len() >= 43);
    let text = String::from_utf8_lossy(stderr);
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    let words = words.filter(|word| !word.is_empty());
    let words: Vec<_> =
        words.map(|word| if may_be_key(word) { "<hidden>" } else { word }).collect();
    match words.is_empty() {
        true => String::new(),
        false => format!(": {}", words.join(" ")).chars().take(MAX_MESSAGE_CHARS).collect(),
    }
}
