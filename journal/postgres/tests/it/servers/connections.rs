//! Notifications, polling, PgBouncer, TLS, passwords, locks and privileges.

use tokio::time::timeout;

use super::{postgres_server::PASSWORD, *};

/// Checks that one node's tail follows another node's writes.
async fn check_tail(loader: impl Fn() -> Loader) {
    let (writer, reader) = (join(loader(), 1).await, join(loader(), 2).await);
    let (epoch, mut tail) = (claim(&writer).await, reader.journal.tail(SHARD, Position::ZERO));
    for after in 0..3 {
        writer.journal.append(batch(epoch, after)).await.unwrap();
        let chunk = timeout(Duration::from_secs(30), tail.try_next()).await.unwrap();
        assert_eq!(chunk.unwrap().unwrap()[0].seq, Seq(after + 1));
    }
    assert_eq!(seqs(&reader).await.unwrap(), [1, 2, 3]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn notifications_wake_a_tail_before_its_poll() {
    let server = PostgresServer::start().await;
    check_tail(|| loader(&server.url()).set("journal.poll_ms", "60000")).await;
}

#[tokio::test]
#[ignore = "needs PgBouncer; .ci/servers installs it"]
async fn works_behind_transaction_pooling() {
    let server = PostgresServer::start().await;
    let (_pooler, url) = server.pooler().await;
    for notify in ["true", "false"] {
        check_tail(|| loader(&url).set("journal.notify", notify).set("journal.schema", notify))
            .await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_role_that_owns_only_the_schema_connects_over_tls() {
    let mut server = PostgresServer::create();
    let issued = rcgen::generate_simple_self_signed([server.address.ip().to_string()]).unwrap();
    let root = server.write("data/server.crt", &issued.cert.pem());
    server.write("data/server.key", &issued.signing_key.serialize_pem());
    server.write("data/pg_hba.conf", "hostssl all all all password");
    server.configure("ssl = on");
    server.run().await;
    let role = "CREATE ROLE shop LOGIN PASSWORD 'a'; CREATE SCHEMA duractor AUTHORIZATION shop";
    execute(&server, role).await;
    let url = format!("postgres://shop:a@{}/postgres?sslmode=verify-full", server.address);
    assert!(open(loader(&url)).await.is_err(), "the certificate is not trusted");
    check_tail(|| loader(&format!("{url}&sslrootcert={}", root.display()))).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_rotated_password_is_read_again() {
    let server = PostgresServer::start().await;
    let admin = server.client().await;
    let file = server.write("pgpass", &format!("*:*:*:tester:{PASSWORD}"));
    let url = format!(
        "host={} port={} user=tester dbname=postgres application_name=node passfile={} \
         target_session_attrs=primary client_encoding=LATIN1",
        server.address.ip(),
        server.address.port(),
        file.display()
    );
    let storage = join(loader(&url), 1).await;
    let rotate = "ALTER ROLE tester PASSWORD 'new:one';";
    admin.batch_execute(rotate).await.unwrap();
    let end =
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'node'";
    admin.batch_execute(end).await.unwrap();
    let is_refused =
        async || seqs(&storage).await.err().filter(|it| it.to_string().contains("28P01"));
    eventually("the old password is refused", is_refused).await;
    server.write("pgpass", r"*:*:*:tester:new\:one");
    storage.journal.append(batch(claim(&storage).await, 0)).await.unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn no_session_is_left_waiting_for_a_lock() {
    let (server, storage) = one_node(|url| unaware(url).set("journal.timeout_ms", "60000")).await;
    let second = open(unaware(&server.url()).set("journal.timeout_ms", "60000")).await.unwrap();
    let other = server.client().await;
    let lock = "BEGIN; LOCK duractor.events; SELECT FROM duractor.nodes FOR UPDATE;
        SELECT pg_advisory_xact_lock(x'6475726163746f72'::bigint)";
    other.batch_execute(lock).await.unwrap();
    let (read, joined, opened) = tokio::join!(
        seqs(&storage),
        second.leases.join(Member::new(1, 1), String::new()),
        open(loader(&server.url()).set("journal.timeout_ms", "60000")),
    );
    for error in [read.err(), joined.err(), opened.err()].map(Option::unwrap) {
        assert!(error.to_string().contains("lock timeout"), "{error}");
    }
}
