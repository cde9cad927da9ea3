//! Starts, stops and inspects the server processes of the cluster demo.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use axum::http::{Method, Request, StatusCode, header};
use duractor::{Env, link::dev::free_addresses};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    Options,
    check::Found,
    client::{Client, Reply},
    reporting,
    server::Server,
};
use crate::{certs, web};

/// The versions that the nodes report before and after the restart.
pub(super) const OLD: &str = "1.0.0";
pub(super) const NEW: &str = "2.0.0";
/// The schema of the events and snapshots, with `--journal-url`.
pub(super) const JOURNAL_SCHEMA: &str = "orders_demo_journal";
/// Timeout for the nodes to converge.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(120);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause before a drain is requested again. Each request adds to the audit log.
const DRAIN_INTERVAL: Duration = Duration::from_millis(200);

/// The server processes.
pub(super) struct Nodes {
    configs: Vec<PathBuf>,
    pub(super) addresses: Vec<SocketAddr>,
    /// The addresses of the admin API, which only `--drain` needs, and its token.
    admin: Vec<SocketAddr>,
    token: String,
    /// `None` while a server is down.
    servers: Vec<Option<Server>>,
    /// Additional command-line arguments for every server.
    outside: Vec<String>,
    /// Additional environment variables for every server.
    variables: Vec<(&'static str, String)>,
    /// The old version's executable, if it is not this one.
    old: Option<PathBuf>,
}

impl Nodes {
    /// Generates certificates and configurations, bootstraps the cluster on the first node, and
    /// waits until every node replicates all shards.
    pub(super) async fn start(
        dir: &Path,
        options: &Options,
        outside: &[String],
        variables: &[(&'static str, &str)],
    ) -> Result<Self, String> {
        let (count, old) = (options.nodes, options.from.clone());
        let reporting = reporting::arguments(options);
        let journal = options.journal_url.iter().flat_map(|url| {
            [("DURACTOR_JOURNAL_URL", &*url.text), ("DURACTOR_JOURNAL_SCHEMA", JOURNAL_SCHEMA)]
        });
        let each = if options.drain { 3 } else { 2 };
        let ports = free_addresses(each * usize::from(count)).map_err(|error| error.to_string())?;
        let (links, ports) = ports.split_at(usize::from(count));
        let (addresses, admin) = ports.split_at(usize::from(count));
        let entropy = Env::production().entropy;
        let token = format!("{:016x}{:016x}", entropy.next_u64(), entropy.next_u64());
        let cluster = "demo".to_owned();
        let options = certs::Options { dir: dir.to_owned(), cluster, nodes: count, first_port: 0 };
        let configs = certs::write(&options, links).map_err(|error| error.to_string())?;
        let peers =
            (1..).zip(addresses).map(|(number, address)| format!("--peer={number}={address}"));
        let outside = outside.iter().cloned().chain(peers).chain(reporting).collect();
        let (addresses, admin, servers) = (addresses.to_vec(), admin.to_vec(), Vec::new());
        let variables = variables.iter().copied().chain(journal);
        let variables = variables.map(|(name, value)| (name, value.to_owned())).collect();
        let mut nodes = Self { configs, addresses, admin, token, servers, outside, variables, old };
        for number in 1..=count {
            let server = nodes.spawn(number, OLD, number == 1).await?;
            nodes.servers.push(Some(server));
        }
        nodes.wait_converged().await?;
        Ok(nodes)
    }

    async fn spawn(&self, number: u16, version: &str, bootstrap: bool) -> Result<Server, String> {
        let place = usize::from(number) - 1;
        let mut arguments = vec!["--config".to_owned(), self.configs[place].display().to_string()];
        arguments.extend(["--listen".to_owned(), self.addresses[place].to_string()]);
        arguments.extend(self.outside.iter().cloned());
        arguments.extend(bootstrap.then(|| "--bootstrap".to_owned()));
        let program = self.old.as_deref().filter(|_| version == OLD);
        // Like any setting, `node.version` can be set in the environment.
        let mut variables = vec![("DURACTOR_NODE_VERSION", version)];
        // The demo reads every order from every node's own log.
        let replication = self.configs.len().to_string();
        variables.push(("DURACTOR_CLUSTER_REPLICATION", &replication));
        if let Some(admin) = self.admin.get(place) {
            arguments.push(format!("--admin={admin}"));
            variables.push(("DURACTOR_ADMIN_TOKEN", &self.token));
        }
        variables.extend(self.variables.iter().map(|(name, value)| (*name, value.as_str())));
        Server::start(program, &arguments, &variables).await
    }

    pub(super) fn into_servers(self) -> Vec<Server> {
        self.servers.into_iter().flatten().collect()
    }

    /// Kills the node that leads a new order, and updates that order through the other nodes.
    pub(super) async fn kill_leader(
        &mut self,
        count: u32,
        back: &mut Vec<Duration>,
    ) -> Result<u16, String> {
        let client = Client::new(self.addresses.clone());
        let key = |step| format!("probe-{count}-{step}");
        let place = json!({ "customer": "probe" });
        let Reply { body, served_by, .. } =
            client.ask(&Method::POST, "/orders", Some(&key("place")), &place).await?;
        let number = served_by.ok_or("the response does not name the serving node")?;
        let path = format!("/orders/{}/lines", body["id"].as_str().unwrap_or_default());
        let line = json!({ "sku": "tea", "quantity": 1, "unit_cents": 1 });

        let server = self.servers[usize::from(number) - 1]
            .take()
            .ok_or("the response names a node that is down")?;
        let start = Instant::now();
        server.kill().await.map_err(|error| format!("cannot kill a server: {error}"))?;
        let others = (1..).zip(&self.addresses).filter(|(other, _)| *other != number);
        let others = Client::new(others.map(|(_, address)| *address).collect());
        let reply = others.ask(&Method::POST, &path, Some(&key("change")), &line).await?;
        let took = start.elapsed();
        if reply.status != StatusCode::OK {
            return Err(format!("the probe was rejected: {}: {}", reply.status, reply.body));
        }
        let next = reply.served_by.ok_or("the response does not name the serving node")?;
        println!(
            "  SIGKILL of node {number}, the leader of an order: node {next} took over and \
             updated it after {} ms",
            took.as_millis()
        );
        back.push(took);
        Ok(number)
    }

    /// Kills all nodes at once, and deletes their data from the directory of [`start`](Self::start).
    pub(super) async fn destroy(&mut self, dir: &Path) -> Result<(), String> {
        let kills = self.servers.iter_mut().filter_map(Option::take).map(Server::kill);
        try_join_all(kills).await.map_err(|error| format!("cannot kill a server: {error}"))?;
        (1..=self.count())
            .try_for_each(|number| std::fs::remove_dir_all(dir.join(format!("node{number}"))))
            .map_err(|error| format!("cannot delete a node's directory: {error}"))
    }

    pub(super) fn count(&self) -> u16 {
        self.configs.len() as u16
    }

    /// Moves all leaderships off a node, and waits until it is safe to stop.
    pub(super) async fn drain(&self, number: u16) -> Result<(), String> {
        let deadline = Instant::now() + CONVERGE_TIMEOUT;
        loop {
            let progress = self.operate(number, "drain").await?;
            if progress["safe_to_stop"] == true {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(format!("node {number} is not safe to stop: {}", progress["why"]));
            }
            sleep(DRAIN_INTERVAL).await;
        }
    }

    /// Returns a drained node to service.
    pub(super) async fn resume(&self, number: u16) -> Result<(), String> {
        self.operate(number, "resume").await.map(drop)
    }

    /// Requests an operation on a node from that node's admin API.
    async fn operate(&self, number: u16, operation: &str) -> Result<Value, String> {
        let admin = self.admin[usize::from(number) - 1];
        let url = format!("http://{admin}/api/v1/cluster/nodes/{number}/{operation}");
        let request = Request::post(&url)
            .header(header::AUTHORIZATION, format!("Bearer {}", self.token))
            .header(header::CONTENT_TYPE, "application/json")
            .body(json!({ "reason": "a new version" }).to_string().into())
            .map_err(|error| error.to_string())?;
        let response = web::exchange_within(CONVERGE_TIMEOUT, &web::pool(), request).await;
        let (status, body) = response.map_err(|error| format!("{url}: {error}"))?;
        if !status.is_success() {
            return Err(format!("{url}: {status}: {}", String::from_utf8_lossy(&body)));
        }
        serde_json::from_slice(&body).map_err(|error| format!("{url}: {error}"))
    }

    /// Stops a node gracefully.
    pub(super) async fn terminate(&mut self, number: u16) -> Result<(), String> {
        let server = self.servers[usize::from(number) - 1].take().ok_or("the node is down")?;
        server.terminate().await
    }

    /// Starts a node that is down, as `version`.
    pub(super) async fn restart(&mut self, number: u16, version: &str) -> Result<(), String> {
        self.servers[usize::from(number) - 1] = Some(self.spawn(number, version, false).await?);
        Ok(())
    }

    /// Waits until the cluster reports these versions for its nodes, in node order.
    pub(super) async fn wait_versions(&self, expected: &[&str]) -> Result<(), String> {
        let deadline = Instant::now() + CONVERGE_TIMEOUT;
        let client = Client::new(self.addresses.clone());
        loop {
            let reply = client.ask(&Method::GET, "/cluster", None, &Value::Null).await?;
            let members = reply.body["members"].as_array().cloned().unwrap_or_default();
            let version =
                |member: &Value| member["properties"]["version"].as_str().map(str::to_owned);
            let versions: Vec<_> = members.iter().filter_map(version).collect();
            if versions == expected {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(format!(
                    "the cluster reports versions {versions:?}, expected {expected:?}"
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all nodes vote in all groups and have applied the same entries. There must be no
    /// concurrent writes.
    pub(super) async fn wait_converged(&self) -> Result<(), String> {
        self.wait(|groups| groups.iter().all(|group| group == &groups[0])).await
    }

    /// Waits until all nodes vote in all groups and each has applied every entry that any node had
    /// applied at the time of the call.
    pub(super) async fn wait_caught_up(&self) -> Result<(), String> {
        let mut least: Option<Vec<u64>> = None;
        self.wait(move |groups| {
            let applied = |group: &Vec<Group>| group.iter().map(|g| g.applied).collect::<Vec<_>>();
            let all: Vec<_> = groups.iter().map(applied).collect();
            let least = least.get_or_insert_with(|| {
                (0..all[0].len()).map(|n| all.iter().map(|a| a[n]).max().unwrap_or(0)).collect()
            });
            all.iter().all(|applied| applied.iter().zip(&*least).all(|(has, least)| has >= least))
        })
        .await
    }

    async fn wait(&self, mut enough: impl FnMut(&[Vec<Group>]) -> bool) -> Result<(), String> {
        let deadline = Instant::now() + CONVERGE_TIMEOUT;
        loop {
            let mut all = Vec::new();
            for address in &self.addresses {
                all.push(groups(&Client::new(vec![*address])).await?);
            }
            let voting = all.iter().flatten().all(|group| group.voters == self.addresses.len());
            if voting && enough(&all) {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(format!(
                    "the nodes did not converge within {CONVERGE_TIMEOUT:?}: {all:?}"
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks that all nodes name the same leader. Each forwards the query to the leader over HTTP,
    /// so they must agree.
    pub(super) async fn one_leader(&self, found: &mut Found) -> Result<(), String> {
        let deadline = Instant::now() + CONVERGE_TIMEOUT;
        loop {
            let mut responses = Vec::new();
            for address in &self.addresses {
                let client = Client::new(vec![*address]);
                let (_, leads) =
                    client.request(&Method::GET, "/leader", None, &Value::Null).await?;
                responses.push(leads);
            }
            let first = &responses[0];
            if first["token"].is_u64() && responses.iter().all(|leads| leads == first) {
                return Ok(());
            }
            // Leadership may have moved between two responses.
            if Instant::now() > deadline {
                found.wrong(format!("nodes name different leaders: {responses:?}"));
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn stop(self) -> Result<(), String> {
        for server in self.servers.into_iter().flatten() {
            server.kill().await.map_err(|error| format!("cannot kill a server: {error}"))?;
        }
        Ok(())
    }
}

/// A journal group as seen by one node.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Group {
    leader: Option<u64>,
    voters: usize,
    applied: u64,
}

async fn groups(client: &Client) -> Result<Vec<Group>, String> {
    let reply = client.ask(&Method::GET, "/cluster", None, &Value::Null).await?;
    let groups = reply.body["groups"].as_array().ok_or("a node's status has no groups")?;
    let group = |group: &Value| Group {
        leader: group["leader"].as_u64(),
        voters: group["voters"].as_array().map_or(0, Vec::len),
        applied: group["applied"].as_u64().unwrap_or(0),
    };
    Ok(groups.iter().map(group).collect())
}
