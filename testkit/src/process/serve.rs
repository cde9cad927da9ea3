//! The node's side of the control connection.

use std::{io::IsTerminal, sync::Arc};

use futures_util::future::BoxFuture;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    sync::mpsc,
};
use tracing_subscriber::EnvFilter;

use super::{
    Failure,
    wire::{Answer, Hello, NodeConfig, Numbered, Request, line},
};

/// Parses the configuration and connects to the parent, as the first step of every node process.
pub async fn begin(config: &str) -> Result<(NodeConfig, TcpStream), Failure> {
    // This also covers a parent that is killed while this process is frozen. On other platforms,
    // the process exits once it resumes and finds the connection closed.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    // Log only if RUST_LOG is set, because killed nodes make the others very noisy.
    if let Ok(filter) = EnvFilter::try_from_default_env() {
        let printed = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(std::io::stderr().is_terminal());
        // Keep the application's subscriber if it has one.
        let _ = printed.with_writer(std::io::stderr).try_init();
    }
    let config: NodeConfig = serde_json::from_str(config)?;
    let control = TcpStream::connect(&config.control).await?;
    control.set_nodelay(true)?;
    Ok((config, control))
}

/// A server for the parent's requests.
pub trait Serve: Send + Sync + 'static {
    /// Handles one request.
    fn perform(self: Arc<Self>, request: Request) -> BoxFuture<'static, Result<Value, Failure>>;
}

/// Serves requests until the parent disconnects or stops the node.
pub async fn serve(control: TcpStream, hello: &Hello, node: Arc<dyn Serve>) -> Result<(), Failure> {
    let (read, mut write) = control.into_split();
    write.write_all(&line(hello)?).await?;
    let (replies, mut queue) = mpsc::unbounded_channel::<(Vec<u8>, Then)>();
    let writing = tokio::spawn(async move {
        while let Some((line, then)) = queue.recv().await {
            if write.write_all(&line).await.is_err() || then == Then::End {
                return;
            }
        }
    });
    let mut requests = BufReader::new(read).lines();
    while let Some(text) = requests.next_line().await? {
        let Numbered { id, body } = serde_json::from_str::<Numbered<Request>>(&text)?;
        let stop = matches!(body, Request::Stop);
        let responding = respond(node.clone(), id, body, replies.clone());
        if stop {
            responding.await;
            writing.await?;
            break;
        }
        tokio::spawn(responding);
    }
    Ok(())
}

/// What to do after writing a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Then {
    /// Keep serving.
    More,
    /// End the process.
    End,
}

async fn respond(
    node: Arc<dyn Serve>,
    id: u64,
    request: Request,
    replies: mpsc::UnboundedSender<(Vec<u8>, Then)>,
) {
    let then = if matches!(request, Request::Stop) { Then::End } else { Then::More };
    let body: Answer = node.perform(request).await.map_err(|failure| failure.to_string());
    let line = line(&Numbered { id, body }).unwrap_or_default();
    // The parent may have exited.
    let _ = replies.send((line, then));
}
