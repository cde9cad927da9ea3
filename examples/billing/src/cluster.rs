//! Three nodes on this machine, each a child process that runs this executable.

use std::{
    collections::BTreeMap,
    env, fs,
    io::{self, Write},
    path::PathBuf,
    process::{self, Child, Command, Stdio},
    time::Duration,
};

use billing::{Charge, InvoiceNumbers, NextNumber};
use duractor::{
    Client, Env, Node,
    activity::{ActivityError, ActivitySettings, Attempt, with_state},
    config::Loader,
    link::dev::free_addresses,
};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::unix::pipe,
    runtime::Runtime,
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
    time::sleep,
};

use crate::Result;

/// Returns the settings that the nodes and the client share. `seeds` lists the nodes' addresses.
fn settings(seeds: &str) -> Loader {
    Loader::new()
        .set("cluster.name", "billing")
        .set("discovery.seeds", seeds)
        // Plain TCP is allowed only on loopback. A real cluster uses mutual TLS.
        .set("net.insecure", "true")
}

/// Returns the cluster's temporary directory, which is named after its addresses.
fn directory(seeds: &str) -> PathBuf {
    env::temp_dir().join(format!("billing-{}", seeds.replace(|c: char| !c.is_ascii_digit(), "")))
}

/// A slow payment provider, which appends each call to a file.
async fn charge(path: PathBuf, call: Charge, attempt: Attempt) -> Result<(), ActivityError> {
    let line = format!("{} {} {}\n", call.invoice, call.cents, attempt.idempotency_key());
    fs::File::options().create(true).append(true).open(path)?.write_all(line.as_bytes())?;
    sleep(Duration::from_millis(500)).await;
    Ok(())
}

/// Starts a node, and prints the leader and a new invoice number for each request.
async fn serve(number: usize, seeds: String, mut requests: UnboundedReceiver<()>) -> Result<()> {
    let config = settings(&seeds)
        .set("node.number", number.to_string())
        .set("node.data_dir", directory(&seeds).join(format!("node{number}")).to_string_lossy())
        .set("net.listen", seeds.split(',').nth(number - 1).ok_or("no such node")?)
        .set("cluster.bootstrap_expect", "3")
        .load()?;

    let node = billing::register(Node::clustered(config))
        .activity(
            ActivitySettings::default(),
            with_state(directory(&seeds).join("charges"), charge),
        )
        .start()
        .await?;

    let numbers = node.singleton_actor::<InvoiceNumbers>();
    while requests.recv().await.is_some() {
        let (drawn, leader) = loop {
            match (numbers.ask(NextNumber).await, node.leader().current()) {
                (Ok(drawn), Some(leader)) => break (drawn, leader.member.node),
                (Err(error), _) if !error.is_transient() => return Err(error.into()),
                _ => sleep(Duration::from_millis(20)).await,
            }
        };
        writeln!(io::stdout(), "{leader} {} {}", drawn.token, drawn.reply)?;
    }
    Ok(())
}

/// Runs a child process, in which each line of standard input is a request.
pub(crate) fn run_node(number: &str, seeds: &str) -> Result<()> {
    let (runtime, (requests, inbox)) = (Runtime::new()?, unbounded_channel());
    let node = serve(number.parse()?, seeds.to_owned(), inbox);
    runtime.spawn(async move {
        if let Err(error) = node.await {
            eprintln!("a node failed: {error}");
            process::exit(1);
        }
    });
    let _ = io::stdin().lines().map_while(io::Result::ok).try_for_each(|_| requests.send(()));
    // The input has ended, so the demo was killed and could not clean up.
    runtime.shutdown_background();
    let _ = fs::remove_dir_all(directory(seeds));
    Ok(())
}

/// The child processes. Dropping this kills them and removes their data.
pub(crate) struct Cluster {
    seeds: String,
    nodes: BTreeMap<u64, (Child, BufReader<pipe::Receiver>)>,
}

impl Cluster {
    /// Chooses three free addresses, and creates the directory.
    pub(crate) fn new() -> Result<Self> {
        let seeds = Vec::from_iter(free_addresses(3)?.iter().map(ToString::to_string)).join(",");
        fs::create_dir(directory(&seeds))?;
        Ok(Self { seeds, nodes: BTreeMap::new() })
    }

    /// Starts all nodes, and waits until each of them serves requests.
    pub(crate) async fn start(&mut self) -> Result<()> {
        for number in 1..=3 {
            let mut child = Command::new(env::current_exe()?)
                .args(["node", &number.to_string(), &self.seeds])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?;
            let output = child.stdout.take().ok_or("the node has no output")?;
            let output = BufReader::new(pipe::Receiver::from_owned_fd(output.into())?);
            self.nodes.insert(number, (child, output));
        }
        for number in 1..=3 {
            self.draw(number).await?;
        }
        Ok(())
    }

    /// Connects a client, which sends each command to the node that runs its entity.
    pub(crate) async fn client(&self) -> Result<Client> {
        Ok(Client::connect(settings(&self.seeds).load()?, Env::production()).await?)
    }

    /// Asks the singleton actor for a number through a node, because clients cannot reach it.
    /// Returns the leader, the actor's fencing token and its count.
    pub(crate) async fn draw(&mut self, number: u64) -> Result<[u64; 3]> {
        let (child, output) = self.nodes.get_mut(&number).ok_or("the node is not running")?;
        let mut line = String::new();
        if child.stdin.as_mut().is_some_and(|input| writeln!(input).is_ok()) {
            output.read_line(&mut line).await?;
        }
        let reply: Vec<u64> = line.split_whitespace().flat_map(str::parse).collect();
        reply.try_into().map_err(|_| format!("node {number} exited by itself").into())
    }

    /// Kills a node with SIGKILL, unless it has been killed already.
    pub(crate) fn kill(&mut self, number: u64) -> Result<()> {
        let Some((mut child, _)) = self.nodes.remove(&number) else { return Ok(()) };
        ensure!(child.try_wait()?.is_none(), "node {number} exited by itself");
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// Returns the payment provider's file, with an invoice, its cents and a key for each call.
    pub(crate) fn charges_file(&self) -> PathBuf {
        directory(&self.seeds).join("charges")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for number in 1..=3 {
            let _ = self.kill(number);
        }
        let _ = fs::remove_dir_all(directory(&self.seeds));
    }
}
