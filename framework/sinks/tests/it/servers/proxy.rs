//! A TCP proxy that breaks a connection at its next `COMMIT`.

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
}

pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    /// It is taken when it happens.
    pub(super) fault: Arc<Mutex<Option<Fault>>>,
    _task: JoinSet<()>,
}

impl Proxy {
    pub(super) async fn start(server: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, fault) = (listener.local_addr().unwrap(), Arc::<Mutex<_>>::default());
        let (mut task, shared) = (JoinSet::new(), fault.clone());
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(relay(client, server, shared.clone()));
            }
        });
        Self { address, fault, _task: task }
    }
}

async fn relay(
    mut client: TcpStream,
    server: SocketAddr,
    fault: Arc<Mutex<Option<Fault>>>,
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
                let is_commit = request.ends_with(b"COMMIT\0");
                let taken = fault.lock().unwrap().take_if(|_| is_commit);
                match taken {
                    Some(fault) => break (fault, request.to_vec()),
                    None if request.is_empty() => return Ok(()),
                    None => server.write_all(request).await?,
                }
            }
        }
    };
    drop(client);
    match fault {
        Fault::LoseReply => server.write_all(&request).await?,
        Fault::LoseCommit => return Ok(()),
        Fault::Strand => {}
    }
    while server.read(&mut down).await? > 0 {}
    Ok(())
}
