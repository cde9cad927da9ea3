//! A TCP proxy that breaks a connection at its next commit. The tests of `duractor-postgres` include
//! this file too.

#![allow(dead_code, reason = "each test binary uses a part")]

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    /// The server gets the `COMMIT`, but the client gets no reply.
    LoseReply,
    /// Both sides are closed instead.
    LoseCommit,
    /// Only the client's side is closed, so the server's session keeps its locks.
    Strand,
    /// Like `Strand`, but the server gets the commit with [`Proxy::deliver_delayed`].
    Delay,
}

type Delayed = Arc<Mutex<Option<(TcpStream, Vec<u8>)>>>;

pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    /// It is taken when it happens.
    pub(super) fault: Arc<Mutex<Option<Fault>>>,
    delayed: Delayed,
    _task: JoinSet<()>,
}

impl Proxy {
    pub(super) async fn start(server: SocketAddr) -> Self {
        Self::start_at(server, b"COMMIT\0").await
    }

    /// Starts a proxy for which a commit is a request that contains `marker`.
    pub(super) async fn start_at(server: SocketAddr, marker: &'static [u8]) -> Self {
        let delayed = Delayed::default();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, fault) = (listener.local_addr().unwrap(), Arc::<Mutex<_>>::default());
        let (mut task, shared) = (JoinSet::new(), (fault.clone(), delayed.clone()));
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(relay(client, server, marker, shared.clone()));
            }
        });
        Self { address, fault, delayed, _task: task }
    }

    /// Sends the delayed commit, if there is one, and waits until the server has handled it.
    pub(super) async fn deliver_delayed(&self) {
        let Some((mut server, request)) = self.delayed.lock().unwrap().take() else { return };
        deliver(&mut server, &request).await.unwrap();
    }
}

async fn deliver(server: &mut TcpStream, request: &[u8]) -> io::Result<()> {
    const READY_AND_IDLE: &[u8] = b"Z\0\0\0\x05I";
    server.write_all(request).await?;
    let mut response = Vec::new();
    while !response.ends_with(READY_AND_IDLE) && server.read_buf(&mut response).await? > 0 {}
    Ok(())
}

async fn relay(
    mut client: TcpStream,
    server: SocketAddr,
    marker: &[u8],
    (fault, delayed): (Arc<Mutex<Option<Fault>>>, Delayed),
) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut up, mut down) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    let (fault, request) = loop {
        tokio::select! {
            biased;
            read = server.read(&mut down) => match read? {
                0 => return Ok(()),
                bytes => client.write_all(&down[..bytes]).await?,
            },
            read = client.read(&mut up) => {
                let request = &up[..read?];
                let is_commit = request.windows(marker.len()).any(|part| part == marker);
                let taken = fault.lock().unwrap().take_if(|_| is_commit);
                match taken {
                    Some(fault) => break (fault, request.to_vec()),
                    None if request.is_empty() => return Ok(()),
                    None => server.write_all(request).await?,
                }
            }
        }
    };
    match fault {
        Fault::LoseReply => deliver(&mut server, &request).await?,
        Fault::LoseCommit => {}
        Fault::Strand => {
            drop(client);
            while server.read(&mut down).await? > 0 {}
        }
        Fault::Delay => *delayed.lock().unwrap() = Some((server, request)),
    }
    Ok(())
}
