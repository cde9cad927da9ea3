//! The demo with several nodes, each a process with its own directory, certificates and HTTP
//! address.
//!
//! Clients send requests to all nodes in turn. A leader is killed, the others continue, and it
//! restarts and catches up. At the end, every order is read from every node's own log.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::{
    Options, Plant,
    audit::Facts,
    buyers, cards,
    check::Found,
    client::Client,
    disaster::Drill,
    load::{Outcome, Work, check_all, never_placed, place_all, requests},
    nodes::{Nodes, OLD},
    payments,
    receiver::{self, Inbox},
    reporting, rolling,
};

pub(crate) async fn run(options: &Options) -> Result<Outcome, String> {
    let dir = tempfile::Builder::new().prefix("duractor-orders-").tempdir();
    let dir = dir.map_err(|error| format!("cannot create a temporary directory: {error}"))?;
    let receiver = receiver::start().await?;
    let book = dir.path().join("invoices.txt");
    let mut outside = vec![
        format!("--notify=http://{}/notices", receiver.address),
        format!("--invoices={}", book.display()),
    ];
    let payments = payments::start(options.plant == Some(Plant::ChargedTwice)).await?;
    // A restore can lose a call, and the request that the drill resends would then charge the card
    // under a new key.
    let has_cards = !options.disaster;
    outside.extend(has_cards.then(|| format!("--payments=http://{}/charges", payments.address)));
    let drill = match options.disaster {
        true => Some(Drill::new(options, dir.path()).await?),
        false => None,
    };
    let variables = drill.as_ref().map(Drill::variables).unwrap_or_default();
    let mut nodes = Nodes::start(dir.path(), options, &outside, &variables).await?;
    let place = if options.journal_url.is_some() {
        "PostgreSQL".into()
    } else {
        dir.path().to_string_lossy()
    };
    println!("  {} servers started, data in {place}", options.nodes);

    let mut found = Found::default();
    let (mut options, mut checkouts) = (options.clone(), buyers::checkouts(options));
    if let Some(drill) = &drill {
        (options.orders, checkouts) = drill.run(&options, &mut nodes, &mut found).await?;
        options.kills = 0;
    }
    let options = &options;

    let client = match options.rolling {
        true => Client::with_transparent_resend(nodes.addresses.clone()),
        false => Client::new(nodes.addresses.clone()),
    };
    let start = Instant::now();
    let work = Arc::new(Work::new(options, client.clone()));
    let mut back = Vec::new();
    let disturb = async {
        match options.rolling {
            true => rolling::restart_all(&work, &mut nodes, options.drain).await,
            false => kill_meanwhile(options, &work, &mut nodes, &mut back).await,
        }
    };
    let buyers = buyers::buy_all(&client, checkouts, Arc::default());
    let is_done = AtomicBool::new(false);
    let load = async {
        let ((), orders, bought) = tokio::try_join!(disturb, place_all(options, &work), buyers)?;
        is_done.store(true, Relaxed);
        Ok((orders, bought, start.elapsed()))
    };
    let payers =
        async { if has_cards { cards::pay_all(&client, &is_done).await } else { Ok(Vec::new()) } };
    let ((mut orders, bought, took), by_card) = tokio::try_join!(load, payers)?;
    let facts = buyers::collect_facts(&client, bought, &receiver, &book).await?;
    let sent = client.sent();
    let acknowledged = orders.iter().map(|done| done.steps).sum();
    nodes.wait_converged().await?;

    if options.plant == Some(Plant::Lost) {
        orders.push(never_placed(options.orders));
    }
    let orders = Arc::new(orders);
    if options.rolling {
        rolling::check_retry_stats(&client, &mut found);
    }
    for (number, address) in (1..).zip(&nodes.addresses) {
        let here = check_all(options, &Client::new(vec![*address]), &orders, true).await?;
        println!("  node {number} has {} orders with {} events", here.orders, here.events);
        found.add(here);
    }
    reporting::check(options, orders.iter().map(|done| &done.expected).collect(), &mut found)
        .await?;
    facts.faults().into_iter().for_each(|fault| found.wrong(fault));
    print_checkouts(&facts, &receiver.state());
    if has_cards {
        let paid = cards::paid(&client, &by_card).await?;
        cards::check(by_card.len(), &paid, &payments.state(), &mut found);
    }
    nodes.one_leader(&mut found).await?;
    if let Some(drill) = &drill {
        drill.check_backups_continue().await?;
    }
    nodes.stop().await?;
    Ok(Outcome { sent, acknowledged, took, back, found })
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

/// Kills a leader at even intervals, measured in acknowledged requests, and restarts it halfway to
/// the next kill.
async fn kill_meanwhile(
    options: &Options,
    work: &Work,
    nodes: &mut Nodes,
    back: &mut Vec<Duration>,
) -> Result<(), String> {
    let between = requests(options) as u32 / (options.kills + 1);
    for count in 1..=options.kills {
        work.wait_completed(between.div_ceil(2)).await?;
        let number = nodes.kill_leader(count, back).await?;
        work.wait_completed(between / 2).await?;
        nodes.restart(number, OLD).await?;
        let begun = Instant::now();
        nodes.wait_caught_up().await?;
        println!(
            "  node {number} is back and has caught up after {} ms",
            begun.elapsed().as_millis()
        );
    }
    Ok(())
}
