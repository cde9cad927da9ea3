//! The parent's side of the control connection, which multiplexes requests and responses.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    net::{TcpStream, tcp::OwnedReadHalf},
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::timeout,
};

use super::wire::{Answer, Hello, Numbered, Request, line};

/// An error from a control request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The node's process has exited. The request may or may not have taken effect.
    #[error("the node process is not running")]
    Gone,
    /// No response arrived in time. The request may still take effect.
    #[error("the node did not respond in time")]
    TimedOut,
    /// The node responded with this error.
    #[error("{0}")]
    Refused(String),
    /// The response had an unexpected format, which means that parent and node are different
    /// builds.
    #[error("unexpected response from the node: {0}")]
    Strange(String),
}

/// Pending requests, or `None` once the node has exited.
type Waiting = Arc<Mutex<Option<Table>>>;

#[derive(Default)]
struct Table {
    next: u64,
    calls: BTreeMap<u64, oneshot::Sender<Answer>>,
}

/// A control connection to a node, closed when this value is dropped.
pub struct Control {
    lines: mpsc::UnboundedSender<Vec<u8>>,
    waiting: Waiting,
    reading: JoinHandle<()>,
}

impl Control {
    /// Takes a connection that a node opened, and waits until the node reports that it is ready.
    ///
    /// # Errors
    ///
    /// Fails if the connection breaks or the peer is not a node.
    pub async fn accept(stream: TcpStream) -> Result<(Self, Hello), CallError> {
        let unexpected = |error: &dyn std::fmt::Display| CallError::Strange(error.to_string());
        stream.set_nodelay(true).map_err(|error| unexpected(&error))?;
        let (read, mut write) = stream.into_split();
        let mut responses = BufReader::new(read).lines();
        let first = responses.next_line().await.ok().flatten().ok_or(CallError::Gone)?;
        let hello = serde_json::from_str(&first).map_err(|error| unexpected(&error))?;
        let (lines, mut queue) = mpsc::unbounded_channel::<Vec<u8>>();
        let waiting: Waiting = Arc::new(Mutex::new(Some(Table::default())));
        let reading = tokio::spawn(read_responses(responses, waiting.clone()));
        tokio::spawn(async move {
            while let Some(line) = queue.recv().await {
                if write.write_all(&line).await.is_err() {
                    return;
                }
            }
        });
        Ok((Self { lines, waiting, reading }, hello))
    }

    /// Sends a request and waits up to `longest` for the response.
    ///
    /// # Errors
    ///
    /// See [`CallError`].
    pub async fn call<T: DeserializeOwned>(
        &self,
        request: &Request,
        longest: Duration,
    ) -> Result<T, CallError> {
        let (tx, rx) = oneshot::channel();
        let id = {
            let mut waiting = self.waiting.lock();
            let table = waiting.as_mut().ok_or(CallError::Gone)?;
            table.next += 1;
            let id = table.next;
            table.calls.insert(id, tx);
            id
        };
        let unexpected = |error: serde_json::Error| CallError::Strange(error.to_string());
        let line = line(&Numbered { id, body: request }).map_err(unexpected)?;
        self.lines.send(line).map_err(|_| CallError::Gone)?;
        let Ok(response) = timeout(longest, rx).await else {
            self.waiting.lock().as_mut().and_then(|table| table.calls.remove(&id));
            return Err(CallError::TimedOut);
        };
        let response = response.map_err(|_| CallError::Gone)?;
        serde_json::from_value(response.map_err(CallError::Refused)?).map_err(unexpected)
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        self.reading.abort();
    }
}

async fn read_responses(mut responses: Lines<BufReader<OwnedReadHalf>>, waiting: Waiting) {
    while let Ok(Some(line)) = responses.next_line().await {
        // A killed process may leave a partial line.
        let Ok(Numbered { id, body }) = serde_json::from_str::<Numbered<Answer>>(&line) else {
            break;
        };
        let mut waiting = waiting.lock();
        if let Some(call) = waiting.as_mut().and_then(|table| table.calls.remove(&id)) {
            // The caller may have stopped waiting.
            let _ = call.send(body);
        }
    }
    // Dropping the senders fails all pending requests.
    waiting.lock().take();
}
