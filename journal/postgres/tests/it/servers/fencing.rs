//! Owners that were deposed, and commits whose outcome is unknown.

use duractor_journal::CommitStatus;

use super::*;

/// Has the effect of the database's clock jumping ahead.
const EXPIRE: &str =
    "UPDATE duractor.nodes SET expires_at = now(); UPDATE duractor.shards SET lease_until = now()";

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn the_database_fences_an_owner_that_believes_in_its_lease() {
    let (server, old) = one_node(unaware).await;
    let epoch = claim(&old).await;
    old.journal.append(batch(epoch, 0)).await.unwrap();
    old.leases.confirm(SHARD, epoch).await.unwrap();

    execute(&server, EXPIRE).await;
    let new = join(loader(&server.url()), 2).await;
    assert!(new.leases.lease(SHARD).term > epoch);
    assert_eq!(old.leases.lease(SHARD).owner, Some(Member::new(1, 1)));
    old.leases.confirm(SHARD, epoch).await.unwrap_err();
    let error = old.journal.append(batch(epoch, 1)).await.unwrap_err();
    assert!(matches!(error, JournalError::NotLeader { .. }), "{error}");
    assert_eq!(seqs(&new).await.unwrap(), [1]);
    // Two claims and two appends have committed.
    let appended = new.journal.append(batch(claim(&new).await, 1)).await.unwrap();
    assert_eq!(appended.position.index(), 4);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_lease_is_respected_until_it_is_transferred_or_released() {
    let server = PostgresServer::start().await;
    let (two, one) = (join(loader(&server.url()), 2).await, join(loader(&server.url()), 1).await);
    let error = one.journal.claim(SHARD).await.unwrap_err();
    assert!(matches!(error, JournalError::NotLeader { leader: Some(_), .. }), "{error}");
    two.leases.transfer(SHARD, Member::new(3, 1)).await.unwrap_err();
    let first = claim(&two).await;
    two.leases.transfer(SHARD, Member::new(1, 1)).await.unwrap();
    two.journal.append(batch(first, 0)).await.unwrap_err();
    let second = claim(&one).await;
    one.journal.shutdown().await;
    assert!(first < second && second < claim(&two).await);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn an_unknown_outcome_is_final_in_the_next_term() {
    let server = PostgresServer::start().await;
    let proxy = Proxy::start_at(server.address, b"group_commit($1").await;
    let storage = join(loader(&server.url_at(proxy.address)), 1).await;
    for fault in [Fault::LoseReply, Fault::LoseCommit, Fault::Delay] {
        let (epoch, before) = (claim(&storage).await, seqs(&storage).await.unwrap().len());
        *proxy.fault.lock().unwrap() = Some(fault);
        let error = storage.journal.append(batch(epoch, before as u64)).await.unwrap_err();
        assert_eq!(error.commit_status(), CommitStatus::Unknown, "{error}");
        storage.leases.confirm(SHARD, epoch).await.unwrap_err();
        eventually("a new term begins", async || {
            (storage.leases.lease(SHARD).term > epoch).then_some(())
        })
        .await;
        let recovered = seqs(&storage).await.unwrap();
        proxy.deliver_delayed().await;
        assert_eq!(seqs(&storage).await.unwrap(), recovered, "{fault:?}");
        assert_eq!(recovered.len(), before + usize::from(matches!(fault, Fault::LoseReply)));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_lease_ends_on_the_node_while_the_database_hangs() {
    let server = PostgresServer::start().await;
    let storage = join(loader(&server.url()).set("journal.lease_ms", "1500"), 1).await;
    let epoch = claim(&storage).await;
    server.pause();
    eventually("the lease ends", async || storage.leases.nodes().err()).await;
    assert_eq!(storage.leases.lease(SHARD).owner, None);
    let error = storage.journal.append(batch(epoch, 0)).await.unwrap_err();
    assert_eq!(error.commit_status(), CommitStatus::None);
    server.resume();
    claim(&storage).await;
    assert!(storage.leases.lease(SHARD).term > epoch);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn one_process_runs_under_a_node_number() {
    let (server, first) = one_node(unaware).await;
    let second = open(loader(&server.url()).set("journal.lease_ms", "1000")).await.unwrap();
    let error = second.leases.join(Member::new(1, 1), String::new()).await.unwrap_err();
    assert!(error.to_string().contains("node.number 1 is in use"), "{error}");

    execute(&server, EXPIRE).await;
    second.leases.join(Member::new(1, 1), String::new()).await.unwrap();
    first.journal.claim(SHARD).await.unwrap_err();
    assert!(first.journal.stopped().await.to_string().contains("another process"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_database_that_has_lost_commits_stops_the_node() {
    let (server, storage) = one_node(unaware).await;
    let epoch = claim(&storage).await;
    storage.journal.append(batch(epoch, 0)).await.unwrap();
    execute(&server, "DELETE FROM duractor.events; UPDATE duractor.shards SET last_index = 1")
        .await;
    storage.leases.confirm(SHARD, epoch).await.unwrap_err();
    storage.journal.append(batch(epoch, 1)).await.unwrap_err();
    assert!(storage.journal.stopped().await.to_string().contains("lost acknowledged writes"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_commit_waits_for_the_standby_even_if_the_server_defaults_to_asynchronous() {
    let mut server = PostgresServer::create();
    server.configure("synchronous_commit = off");
    server.run().await;
    let storage = join(unaware(&server.url()), 1).await;
    let epoch = claim(&storage).await;
    server.configure("synchronous_standby_names = 'absent'");
    execute(&server, "SELECT pg_reload_conf()").await;
    let mut after = 0..;
    let waits = async || {
        drop(storage.journal.append(batch(epoch, after.next()?)));
        let waiting =
            "pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%group_commit%'";
        (count(&server, waiting).await > 0).then_some(())
    };
    eventually("a commit waits", waits).await;
}
