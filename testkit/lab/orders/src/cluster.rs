//! The command lines and addresses of `orders` servers.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    ops::{Deref, DerefMut},
    path::{Path, PathBuf},
};

use axum::http::Method;
use duractor::link::dev::free_addresses;
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;

use crate::{
    Result,
    client::{Client, send},
    process::{PATIENCE, Process},
};

/// The variable with the token of the admin API.
pub const ADMIN_TOKEN: &str = "DURACTOR_ADMIN_TOKEN";

/// A server that can be started repeatedly. It dereferences to its latest process.
pub struct Server {
    /// A binary with the commands of `orders`.
    pub program: PathBuf,
    /// Its arguments.
    pub args: Vec<String>,
    /// Its whole environment. Nothing is inherited.
    pub env: BTreeMap<String, String>,
    /// Its working directory.
    pub cwd: PathBuf,
    /// The address for other nodes, if its configuration names it.
    pub link: SocketAddr,
    /// The address for orders.
    pub service: SocketAddr,
    /// The address of the admin API.
    pub admin: SocketAddr,
    process: Option<Process>,
}

impl Server {
    /// Prepares `program serve` on free addresses, with these further arguments.
    pub fn new(program: &Path, more: &[&str]) -> io::Result<Self> {
        let addresses = free_addresses(3)?;
        let [link, service, admin] = [0, 1, 2].map(|at| addresses[at]);
        let mut args =
            vec!["serve".into(), format!("--listen={service}"), format!("--admin={admin}")];
        args.extend(more.iter().map(ToString::to_string));
        let (program, env, cwd) = (program.to_owned(), BTreeMap::new(), ".".into());
        Ok(Self { program, args, env, cwd, link, service, admin, process: None })
    }

    /// Sets environment variables for the next start.
    pub fn set(&mut self, variables: &[(&str, &str)]) -> &mut Self {
        self.env.extend(variables.iter().map(|&(name, value)| (name.into(), value.into())));
        self
    }

    /// Starts a process, and kills the previous one if that is still running.
    pub fn spawn(&mut self) -> io::Result<()> {
        let mut command = Command::new(&self.program);
        command.args(&self.args).env_clear().envs(&self.env).current_dir(&self.cwd);
        self.process = None;
        self.process = Some(Process::watch(&mut command)?);
        Ok(())
    }

    /// Starts a process, and waits until it listens for orders.
    pub async fn start(&mut self) -> Result {
        self.spawn()?;
        self.output.next("listening on").await.map(drop)
    }

    /// Starts a process that must end with an error, and returns its log.
    pub async fn refusal(&mut self) -> Result<String> {
        self.spawn()?;
        match self.ended(PATIENCE).await? {
            status if status.code() == Some(1) => Ok(self.log.all().await),
            status => Err(format!("the server exited with {status}").into()),
        }
    }

    /// Returns a client of this server alone.
    pub fn client(&self) -> Client {
        Client::new([self.service])
    }

    /// Sends one request to the admin API, and returns the body if it succeeds.
    pub async fn ask(&self, method: Method, path: &str, body: &Value) -> Result<Value> {
        let token = format!("Bearer {}", self.env.get(ADMIN_TOKEN).ok_or("there is no token")?);
        let (url, pool) = (format!("http://{}{path}", self.admin), orders::web::pool());
        send(&pool, &method, &url, &[("authorization", &token)], body, PATIENCE).await?.success()
    }

    /// Reads a route of the admin API. Returns null if that fails.
    pub async fn get(&self, path: &str) -> Value {
        self.ask(Method::GET, path, &Value::Null).await.unwrap_or_default()
    }
}

impl Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        self.process.as_ref().expect("the server was never started")
    }
}

/// Servers with their data in a temporary directory. It dereferences to the list of nodes 1 and up.
pub struct Cluster {
    nodes: Vec<Server>,
    /// Has the directories `node1` and so on. It is removed after the servers have been killed.
    pub dir: TempDir,
}

impl Cluster {
    /// Prepares the members of a cluster with mutual TLS, which the first one bootstraps.
    pub fn new(program: &Path, count: usize) -> Result<Self> {
        let dir = TempDir::with_prefix("duractor-orders-")?;
        let nodes = (0..count).map(|_| Server::new(program, &[]));
        let mut nodes = nodes.collect::<io::Result<Vec<_>>>()?;
        let links = Vec::from_iter(nodes.iter().map(|node| node.link));
        for (node, config) in
            nodes.iter_mut().zip(orders::certs::write(dir.path(), "orders", &links)?)
        {
            node.args.push(format!("--config={}", config.display()));
        }
        nodes[0].args.push("--bootstrap".into());
        Ok(Self { nodes, dir })
    }

    /// Prepares one standalone node.
    pub fn standalone(program: &Path) -> Result<Self> {
        let dir = TempDir::with_prefix("duractor-orders-")?;
        let data = format!("--data={}/node1", dir.path().display());
        Ok(Self { nodes: vec![Server::new(program, &[&data])?], dir })
    }

    /// Adds environment variables and arguments to every node.
    pub fn set(&mut self, variables: &[(&str, &str)], arguments: &[&str]) {
        for node in &mut self.nodes {
            node.set(variables).args.extend(arguments.iter().map(ToString::to_string));
        }
    }

    /// Returns the data directory of the node at this index.
    pub fn data(&self, at: usize) -> PathBuf {
        self.dir.path().join(format!("node{}", at + 1))
    }

    /// Returns a client that uses all nodes in turn.
    pub fn client(&self) -> Client {
        Client::new(self.iter().map(|node| node.service))
    }

    /// Starts a process for every node.
    pub fn spawn(&mut self) -> io::Result<()> {
        self.iter_mut().try_for_each(Server::spawn)
    }

    /// Kills all nodes at once.
    pub async fn kill(&self) -> io::Result<()> {
        futures_util::future::try_join_all(self.iter().map(|node| node.kill())).await.map(drop)
    }
}

impl Deref for Cluster {
    type Target = [Server];

    fn deref(&self) -> &[Server] {
        &self.nodes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut [Server] {
        &mut self.nodes
    }
}
