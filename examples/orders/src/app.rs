//! The parts of the service: what each node registers, and the routes that it serves.

use std::{net::SocketAddr, path::PathBuf, sync::Arc};

use axum::{Json, Router, extract::State, http::Uri, routing::get};
use clap::Args;
use duractor::{
    BoxError, Node, NodeBuilder,
    cluster::Cluster,
    config::Config,
    coordination::{Leadership, SessionOptions},
    storage::ShardId,
};
use duractor_sinks::embedded::ReadModel;
use serde_json::{Value, json};

use crate::{
    account::Accounts,
    checkout::Checkouts,
    depot::Depots,
    domain::Orders,
    feed, gateway,
    http::{self, Stop},
    invoices::{Book, LEASE},
    leader::{self, HttpForward, Leads, WhoLeads},
    listing,
    outbox::{Outbox, mail},
    payment, reporting, shop, web,
};

/// The service, with the options for its external integrations.
#[derive(Args)]
pub struct App {
    /// Accept card payments, and charge them at this HTTP payment service. Set this on all nodes,
    /// once they all run a release that has it.
    #[arg(long, value_name = "URL")]
    payments: Option<Uri>,
    /// Send a notice of each successful or failed checkout to this HTTP server. One node of the
    /// cluster sends them, so set this on all nodes. If omitted, notices are only logged.
    #[arg(long, value_name = "URL")]
    notify: Option<Uri>,
    /// Write invoices to this file, which all nodes share.
    #[arg(long, value_name = "FILE")]
    invoices: Option<PathBuf>,
    /// Forward calls to the cluster leader over HTTP, using this address for node N. Repeat it for
    /// every node, including this one, and set it on all nodes.
    #[arg(long = "peer", value_name = "N=ADDR", value_parser = peer)]
    peers: Vec<(u32, SocketAddr)>,
    /// Do not serve GET /cluster, which shows the members and shards without credentials.
    #[arg(long)]
    no_cluster_routes: bool,
    #[command(flatten)]
    reporting: reporting::Options,
    #[cfg(any(feature = "kafka", feature = "nats"))]
    #[command(flatten)]
    brokers: crate::brokers::Options,
    /// The list of orders, which a projection writes and a route reads.
    #[arg(skip = ReadModel::new())]
    pub list: ReadModel,
}

fn peer(text: &str) -> Result<(u32, SocketAddr), BoxError> {
    let (number, address) = text.split_once('=').ok_or("expected N=ADDR, as in 2=10.0.0.2:8080")?;
    Ok((number.parse()?, address.parse()?))
}

impl App {
    /// Registers the entities and the integrations. Every node needs all of them, because any node
    /// may run any entity.
    pub fn register(&self, builder: NodeBuilder, config: &Config) -> Result<NodeBuilder, BoxError> {
        let (node, receiver, pool) = (config.node.number, self.notify.clone(), web::pool());
        let who_leads = move |leadership: Leadership, _: WhoLeads| {
            std::future::ready(Leads { node, token: leadership.token() })
        };
        let mut builder = payment::register(builder, self.payments.clone())
            .register(Orders)
            .register(Checkouts)
            .register(Accounts)
            .register(Depots)
            .register(Outbox)
            .leader_handler(who_leads)
            .session(SessionOptions::default().ttl(LEASE).label(format!("node {node}")))
            .singleton("mailer", move |mailer| mail(mailer, receiver.clone(), pool.clone()));
        if !self.peers.is_empty() {
            let nodes = self.peers.iter().copied().collect();
            builder = builder.leader_forward(Arc::new(HttpForward { nodes, pool: web::pool() }));
        }
        #[cfg(feature = "otlp")]
        let builder = builder.tracer(crate::otlp::OpenTelemetry);
        #[cfg(any(feature = "kafka", feature = "nats"))]
        let builder = self.brokers.add(builder, config)?;
        self.reporting.add(listing::register(builder, &self.list))
    }

    /// Returns all routes. Their streams end when `stop` completes.
    pub fn routes(&self, node: &Node, stop: Stop) -> Result<Router, BoxError> {
        let mut more = shop::routes(node.clone(), self.invoices.clone().map(Book))
            .merge(listing::routes(node.clone(), self.list.clone()))
            .merge(feed::routes(node.clone(), stop.clone()))
            .merge(gateway::routes(node.clone(), stop)?);
        if self.payments.is_some() {
            more = more.merge(http::card_routes(node.clone()));
        }
        // Any client that reaches these routes can send commands to the leader.
        if !self.peers.is_empty() {
            more = more.merge(leader::routes(node.clone()));
        }
        if let Some(cluster) = node.cluster().filter(|_| !self.no_cluster_routes) {
            more = more.route("/cluster", get(status).with_state(cluster.clone()));
        }
        Ok(http::router(node.clone(), more))
    }
}

/// `GET /cluster`: returns the problems, members, journal groups and balance status, as this node
/// sees them.
async fn status(State(cluster): State<Cluster>) -> Json<Value> {
    let groups = cluster.groups();
    let rows = (0..groups.shards()).map(|shard| {
        let group = groups.group(ShardId(shard));
        json!({
            "shard": shard,
            "leader": group.leader.map(|leader| leader.node),
            "voters": group.voters.iter().map(|voter| voter.node).collect::<Vec<_>>(),
            "term": group.term.0,
            "applied": group.applied_index,
        })
    });
    let status = cluster.status();
    Json(json!({
        "node": cluster.me().node,
        "ready": status.ready,
        "problems": status.problems,
        "members": status.members,
        "groups": rows.collect::<Vec<_>>(),
        "balance": status.balance,
    }))
}
