//! Cancelled waits for the standby, promotions and restores.

use duractor::{Node, query::EventQuery};
use duractor_journal::CommitStatus;
use duractor_postgres::planted::{Bug, plant};
use duractor_snapshot::Criteria;

use super::*;
use crate::{
    Add, Counter,
    common::nodes::{Site, count_to, stop},
};

const VERSION_2: &str = "tests/golden/schema-2.sql";

/// Stops the standby, interrupts the waiting commits, and promotes the standby. Returns whether the
/// interrupted append was acknowledged.
async fn drill(function: &str) -> bool {
    let mut primary = PostgresServer::create();
    // The warning must arrive in any case.
    primary.configure("client_min_messages = error");
    primary.run().await;
    let mut standby = primary.synchronous_standby().await;
    let url = primary.url_at(format!("{},{}", primary.address, standby.address));
    let writer = join(loader(&url), 1).await;
    let reader = join(loader(&url), 2).await;
    let epoch = claim(&writer).await;
    writer.journal.append(batch(epoch, 0)).await.unwrap();
    let mut tail = reader.journal.tail(SHARD, Position::ZERO);
    assert_eq!(tail.try_next().await.unwrap().unwrap().len(), 1);

    standby.kill();
    let attempts = async {
        if let Err(error) = writer.journal.append(batch(epoch, 1)).await {
            assert_eq!(error.commit_status(), CommitStatus::Unknown, "{error}");
        } else {
            return true;
        }
        let committed = async || (count(&primary, "duractor.events").await == 2).then_some(());
        eventually("the primary shows the event", committed).await;
        for node in [&writer, &reader] {
            seqs(node).await.unwrap_err();
            node.journal.end(SHARD).await.unwrap_err();
            node.journal.entities(SHARD, None, 10).await.unwrap_err();
            node.journal.claim(SHARD).await.unwrap_err();
            node.snapshots.delete(&entity(), Criteria::ALL).await.unwrap_err();
        }
        false
    };
    let is_acknowledged = tokio::select! {
        biased;
        is_acknowledged = attempts => is_acknowledged,
        never = primary.interrupt_waits(function) => never,
    };
    primary.kill();
    standby.run().await;
    execute(&standby, "SELECT pg_promote()").await;
    assert_eq!(count(&standby, "duractor.events").await, 1);
    if is_acknowledged {
        assert!(writer.journal.stopped().await.to_string().contains("lost acknowledged writes"));
        return true;
    }
    let appended = writer.journal.append(batch(claim(&writer).await, 1)).await.unwrap();
    let is_caught_up = async || reader.journal.end(SHARD).await.ok();
    eventually("the reader follows the promotion", is_caught_up).await;
    assert_eq!(tail.try_next().await.unwrap().unwrap()[0].position, appended.position);
    assert_eq!(count(&standby, "duractor.history WHERE lineage = 0").await, 1);
    false
}

/// A write whose wait for the standby is cancelled has an unknown outcome, and no read shows it
/// before it is replicated.
#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn an_interrupted_wait_is_neither_acknowledged_nor_read() {
    assert!(!drill("pg_cancel_backend").await);
    assert!(!drill("pg_terminate_backend").await);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn the_drill_catches_an_acknowledged_cancelled_wait() {
    plant(Some(Bug::CancelledWaitAcknowledged));
    let is_lost = drill("pg_cancel_backend").await;
    plant(None);
    assert!(is_lost);
}

/// The second host is tried even if the first one completes the TCP handshake and then hangs.
#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_promotion_behind_a_hung_host_keeps_the_lineage() {
    let primary = PostgresServer::start().await;
    let standby = primary.synchronous_standby().await;
    let mut site = Site::new(primary.url_at(format!("{},{}", primary.address, standby.address)));
    site.config.journal.timeout_ms = 3000;
    let node = site.start(1).await;
    count_to(&node, 1).await;
    primary.pause();
    execute(&standby, "SELECT pg_promote()").await;
    eventually("the leases end", async || node.readiness().err()).await;
    eventually("the node is ready", async || node.readiness().ok()).await;
    count_to(&node, 2).await;
    stop(&node).await;
    let node = site.start(1).await;
    assert_eq!(node.lineage().number(), 0);
    stop(&node).await;
}

/// Adds an event, and returns the position and the epoch of every event.
async fn add(node: &Node) -> Vec<(Position, Term)> {
    let counter = node.entity::<Counter>("a").unwrap();
    counter.ask(Add { by: 1 }).with_generated_request_id().await.unwrap();
    let queried: Vec<_> = node.events_of(EventQuery::of::<Counter>()).try_collect().await.unwrap();
    let records = node.journal().replay(counter.id(), ReplayRange::ALL).try_concat().await.unwrap();
    assert_eq!(queried.len(), records.len());
    records.iter().map(|it| (it.position, it.epoch)).collect()
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_new_timeline_or_a_loaded_dump_begins_a_lineage() {
    let server = PostgresServer::start().await;
    let mut copy = server.synchronous_standby().await;
    let run = async |server: &PostgresServer| {
        let site = Site::new(server.url());
        let node = site.start(1).await;
        let events = add(&node).await;
        stop(&node).await;
        (node.lineage().number(), events)
    };
    run(&server).await;
    let dump = dump_of(&server);
    copy.kill();
    execute(&server, "ALTER SYSTEM SET synchronous_standby_names = ''").await;
    execute(&server, "SELECT pg_reload_conf()").await;
    let (lineage, lost) = run(&server).await;
    assert_eq!((lineage, lost.len()), (0, 2));

    server.pause();
    copy.run().await;
    execute(&copy, "SELECT pg_promote()").await;
    server.resume();
    let other = PostgresServer::start().await;
    execute(&server, "DROP SCHEMA duractor CASCADE").await;
    for target in [&server, &other] {
        execute(target, &dump).await;
    }
    for restored in [&copy, &other, &server] {
        let (lineage, events) = run(restored).await;
        assert!(lineage > 0 && events.len() == 2 && events[0] == lost[0], "{events:?}");
        assert!(events[1].0 > lost[1].0 && events[1].1.0 > lineage, "{events:?}");
        assert_eq!(count(restored, "duractor.migrations WHERE version = 2").await, 1);
        assert_eq!(run(restored).await.0, lineage);
    }
    if std::env::var_os("DURACTOR_WRITE_GOLDEN").is_some() {
        std::fs::write(VERSION_2, dump_of(&other)).unwrap();
    }
}

/// Aurora rejects `pg_current_wal_lsn()`, and a restored copy has the same tables.
#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_restore_is_noticed_without_the_wal_functions() {
    let mut server = PostgresServer::start().await;
    let limits = "CREATE ROLE shop LOGIN PASSWORD 'a'; CREATE SCHEMA duractor AUTHORIZATION shop;
        REVOKE EXECUTE ON FUNCTION pg_current_wal_lsn FROM PUBLIC";
    execute(&server, limits).await;
    let site = Site::new(format!("postgres://shop:a@{}/postgres?sslmode=disable", server.address));
    for _ in 0..2 {
        let node = site.start(1).await;
        add(&node).await;
        assert_eq!(node.lineage().number(), 0);
        stop(&node).await;
    }
    // A restart while no node runs looks the same.
    server.kill();
    server.run().await;
    let node = site.start(1).await;
    assert!(node.lineage().number() > 0);
    assert_eq!(add(&node).await.len(), 3);
    stop(&node).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn version_2_opens() {
    let server = PostgresServer::start().await;
    execute(&server, &std::fs::read_to_string(VERSION_2).unwrap()).await;
    let site = Site::new(server.url());
    let node = site.start(1).await;
    // The dump has one event of the original lineage and two of the next. This is the third.
    let events = add(&node).await;
    let lineages: Vec<_> = events.iter().map(|(position, _)| position.index() >> 16).collect();
    assert_eq!(lineages, [0, lineages[1], lineages[1], node.lineage().number()]);
    assert!(0 < lineages[1] && lineages[1] < lineages[3], "{lineages:?}");
    stop(&node).await;
}
