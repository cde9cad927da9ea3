//! Notifications, polling, PgBouncer, TLS and privileges.

use std::process::Stdio;

use duractor::link::dev::free_addresses;
use tokio::{process::Command, time::timeout};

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
    let (server, pooler) = (PostgresServer::start().await, free_addresses(1).unwrap()[0]);
    server.write("users", &format!("\"tester\" \"{PASSWORD}\""));
    let (host, port) = (server.address.ip(), server.address.port());
    // Each transaction gets a session without the state of the previous one.
    let settings = format!(
        "[databases]\n* = host={host} port={port}\n[pgbouncer]\nlisten_addr = {}\nlisten_port = {}\n\
         unix_socket_dir =\nauth_type = plain\nauth_file = users\npool_mode = transaction\n\
         default_pool_size = 2\nserver_reset_query_always = 1\n",
        pooler.ip(),
        pooler.port()
    );
    let mut command = Command::from(server.command("pgbouncer"));
    command.arg(server.write("pgbouncer.ini", &settings)).stderr(Stdio::null());
    let _process = command.kill_on_drop(true).spawn().expect("pgbouncer must be on PATH");
    let url = server.url_at(pooler);
    eventually("PgBouncer listens", async || open(loader(&url)).await.ok()).await;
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
