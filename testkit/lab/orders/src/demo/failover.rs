//! The demo with several nodes, each a process with its own directory, certificates and HTTP
//! address.
//!
//! Clients send requests to all nodes in turn. A leader is killed, the others continue, and it
//! restarts and catches up. At the end, every order is read from every node's own log.

use std::{cell::Cell, time::Duration};

use axum::http::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    Options, Plant,
    audit::Facts,
    buyers, cards,
    check::Found,
    disaster::Drill,
    load::{Outcome, Work, between_kills},
    nodes::{self, CONVERGE_TIMEOUT},
    payments,
    receiver::{self, Inbox},
    reporting, rolling,
};
use crate::{Result, client::Client, cluster::Cluster, process::poll};

pub(super) async fn run(options: &Options) -> Result<Outcome> {
    let mut nodes = nodes::prepare(options)?;
    let (receiver, book) = (receiver::start().await?, nodes.dir.path().join("invoices.txt"));
    let payments = payments::start(options.plant == Some(Plant::ChargedTwice)).await?;
    nodes.set(&[], &["--notify", &receiver.url, "--invoices", &book.to_string_lossy()]);
    // The drill has no cards. A restore can lose a call, and the request that the drill resends
    // would then charge the card under a new key.
    let mut drill =
        if options.disaster { Some(Drill::new(options, &mut nodes).await?) } else { None };
    if drill.is_none() {
        nodes.set(&[], &["--payments", &payments.url]);
    }
    nodes::start(&mut nodes).await?;
    let dir = nodes.dir.path().to_string_lossy();
    let place = if options.journal_url.is_some() { "PostgreSQL" } else { &dir };
    println!("  {} servers started, data in {place}", options.nodes);

    let mut found = Found::default();
    let (mut options, mut checkouts) = (options.clone(), buyers::checkouts(options));
    if let Some(drill) = &mut drill {
        (options.orders, checkouts) = drill.run(&options, &mut nodes, &mut found).await?;
        options.kills = 0;
    }
    let (options, start, mut back) = (&options, Instant::now(), Vec::new());
    let work = match options.rolling {
        true => Work::endless(nodes.client(), rolling::PAUSE),
        false => Work::new(nodes.client(), options),
    };
    let (client, begun, is_done) = (&work.client, Cell::new(0), Cell::new(false));
    let disturb = async {
        match options.rolling {
            true => rolling::restart_all(&work, &mut nodes, options.drain).await,
            false => kill_meanwhile(options, &work, &mut nodes, &mut back).await,
        }
    };
    let load = async {
        let buyers = buyers::buy_all(client, checkouts, &begun);
        let ((), (), bought) = tokio::try_join!(disturb, work.run(options.clients), buyers)?;
        is_done.set(true);
        Ok((bought, start.elapsed()))
    };
    let payers = async {
        if drill.is_none() { cards::pay_all(client, &is_done).await } else { Ok(Vec::new()) }
    };
    let ((bought, took), by_card) = tokio::try_join!(load, payers)?;
    let facts = buyers::collect_facts(client, bought, &receiver, &book).await?;
    let sent = client.attempts.borrow().sent;
    nodes::wait_converged(&nodes).await?;

    if options.rolling {
        rolling::check_attempts(&client.attempts.borrow(), &mut found);
    }
    for (number, node) in (1..).zip(nodes.iter()) {
        let here = work.check(&node.client(), options.clients, true).await?;
        println!("  node {number} has {} orders with {} events", here.orders, here.events);
        found.add(here);
    }
    reporting::check(options, work.done.take(), &mut found).await?;
    facts.faults().into_iter().for_each(|fault| found.wrong(fault));
    print_checkouts(&facts, &receiver.state());
    // Leadership may move between two responses.
    if let Err(error) = poll(CONVERGE_TIMEOUT, async || check_one_leader(&nodes).await).await {
        found.wrong(error.to_string());
    }
    match &drill {
        Some(drill) => drill.check_backups_continue().await?,
        None => cards::check(client, &by_card, &payments, &mut found).await?,
    }
    nodes.kill().await?;
    Ok(Outcome { sent, acknowledged: work.acknowledged(), took, back, found })
}

/// Prints a summary of the checkouts.
fn print_checkouts(facts: &Facts, inbox: &Inbox) {
    let shipped = facts.purchases.iter().filter(|purchase| purchase.stage == "shipped").count();
    println!(
        "  {} checkouts: {shipped} shipped and paid, {} rejected and compensated",
        facts.purchases.len(),
        facts.purchases.len() - shipped
    );
    println!(
        "  the receiver got each notice once; {} duplicates, {} stale; {} invoices",
        inbox.repeats,
        inbox.stale,
        facts.book.len()
    );
}

/// Checks that all nodes name the same leader. Each forwards the query to the leader over HTTP.
async fn check_one_leader(nodes: &Cluster) -> Result {
    let mut named = Vec::new();
    for node in nodes.iter() {
        named.push(node.client().get::<Value>("/leader").await?);
    }
    match named[0]["token"].is_u64() && named.iter().all(|leads| *leads == named[0]) {
        true => Ok(()),
        false => Err(format!("nodes name different leaders: {named:?}").into()),
    }
}

/// Kills a leader at even intervals, measured in acknowledged requests, and restarts it halfway to
/// the next kill.
async fn kill_meanwhile(
    options: &Options,
    work: &Work,
    nodes: &mut Cluster,
    back: &mut Vec<Duration>,
) -> Result {
    let between = between_kills(options);
    for count in 1..=options.kills {
        work.wait_completed(between.div_ceil(2)).await?;
        let (number, took) = kill_leader(nodes, &format!("probe-{count}")).await?;
        back.push(took);
        work.wait_completed(between / 2).await?;
        nodes[number - 1].start().await?;
        let begun = Instant::now();
        nodes::wait_caught_up(nodes).await?;
        let took = begun.elapsed().as_millis();
        println!("  node {number} is back and has caught up after {took} ms");
    }
    Ok(())
}

/// Kills the node that leads a new order, and updates that order through the other nodes. Returns
/// the node's number, and how long the update took.
async fn kill_leader(nodes: &Cluster, key: &str) -> Result<(usize, Duration)> {
    let post = async |client: Client, path: &str, key: &str, body| -> Result<(usize, Value)> {
        let reply = client.ask(&Method::POST, path, Some(key), &body).await?;
        let (node, order) = (reply.number("served-by"), reply.success()?);
        Ok((node.ok_or("the response does not name the serving node")?, order))
    };
    let (number, order) =
        post(nodes.client(), "/orders", key, json!({ "customer": "probe" })).await?;
    let (start, leader) = (Instant::now(), &nodes[number - 1]);
    leader.kill().await?;
    let others = Client::new(nodes.iter().map(|it| it.service).filter(|it| *it != leader.service));
    let path = format!("/orders/{}/lines", order["id"].as_str().unwrap_or_default());
    let line = json!({ "sku": "tea", "quantity": 1, "unit_cents": 1 });
    let (next, _) = post(others, &path, "change", line).await?;
    let took = start.elapsed();
    println!(
        "  SIGKILL of node {number}, the leader of an order: node {next} took over and updated it \
         after {} ms",
        took.as_millis()
    );
    Ok((number, took))
}
