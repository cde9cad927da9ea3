//! `compare`: entity commands on three nodes against one insert per transaction in PostgreSQL.

use super::{
    node::Order,
    start::{LEADER, ask, start_gathered},
};
use crate::{
    append::{Asks, Window, join},
    cli::Compare,
    in_process,
    load::payload,
    prelude::*,
};

/// The node whose callers are remote from the entities.
const OTHER: u32 = 2;
/// Timeout for starting a node and activating the entities.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const NODES: u32 = 3;
const EVENT_BYTES: usize = 256;

pub(crate) async fn run(run: &Run, args: &Compare) -> Result {
    let database = Postgres::new(&args.postgres)?;
    let admin = database.connect().await?;
    let synchronous = "SELECT count(*) FROM pg_stat_replication \
                       WHERE sync_state IN ('quorum', 'sync')";
    let standbys: i64 = admin.query_one(synchronous, &[]).await?.try_get(0)?;
    for &callers in &args.callers {
        let before = run.probes(EVENT_BYTES, NODES).await?;
        let table = format!("duractor_bench_{:016x}", run.env.entropy.next_u64());
        let inserts = insert((&database, &admin), &table, callers, args.seconds);
        let time = Duration::from_secs_f64(args.seconds);
        let inserts = run.timed(&format!("PostgreSQL, {callers} callers"), time, inserts).await;
        let dropped = admin.batch_execute(&format!("DROP TABLE IF EXISTS {table}")).await;
        let inserts = inserts?;
        dropped?;

        let (entities, seconds) = (args.entities, args.seconds);
        let load = Asks { callers, entities, seconds, bytes: EVENT_BYTES };
        let rate = |calls: &Summary| calls.count as f64 / seconds;
        let row = |name| {
            Row::new(name)
                .with("callers", callers)
                .with("standbys", standbys)
                .number("postgres_per_s", rate(&inserts))
        };
        if args.backend {
            for nodes in [1, NODES] {
                let calls = on_backend(run, args, (&table, nodes), &load).await;
                let dropped =
                    admin.batch_execute(&format!("DROP SCHEMA IF EXISTS {table} CASCADE")).await;
                let calls = calls?;
                dropped?;
                let row = row("backend")
                    .with("nodes", nodes)
                    .number("asks_per_s", rate(&calls))
                    .number("over_postgres", rate(&calls) / rate(&inserts))
                    .number("postgres_p99_us", inserts.p99_us)
                    .number("p99_us", calls.p99_us);
                run.print(row, rate(&calls), run.probe(EVENT_BYTES).await?)?;
            }
            continue;
        }

        let dir = run.new_dir()?;
        let cluster = start_hosts(run, &dir, (NODES, &args.groups), callers).await?;
        let owner = measure(run, &cluster, LEADER, &load).await?;
        let other = measure(run, &cluster, OTHER, &load).await?;
        cluster.shutdown().await?;
        std::fs::remove_dir_all(&dir)?;

        let row = row("compare")
            .number("owner_per_s", rate(&owner))
            .number("other_per_s", rate(&other))
            .number("over_postgres", rate(&owner) / rate(&inserts))
            .number("other_over_owner", rate(&other) / rate(&owner))
            .number("postgres_p99_us", inserts.p99_us)
            .number("owner_p99_us", owner.p99_us);
        run.print(row, rate(&owner), before.and(run.probes(EVENT_BYTES, NODES).await?))?;
    }
    Ok(())
}

/// Runs a load on nodes whose journal is in a new schema of the database.
async fn on_backend(
    run: &Run,
    args: &Compare,
    (schema, count): (&str, u32),
    load: &Asks,
) -> Result<Summary> {
    let mut configs = in_process::configs(&run.new_dir()?, NODES)?;
    configs.truncate(count as usize);
    for config in &mut configs {
        (config.journal.url, config.journal.schema) =
            (args.postgres.as_str().into(), schema.into());
        config.cluster.name = "bench".into();
        config.journal.set_backend(duractor_postgres::Postgres);
        (config.cluster.shards, config.cluster.load_margin_percent) = (args.groups.shards, 0);
    }
    let nodes = in_process::start(&configs, load.callers).await?;
    let (what, time) =
        (format!("{count} nodes on PostgreSQL"), Duration::from_secs_f64(load.seconds));
    let measured = run.timed(&what, time, load.run(&nodes[0])).await;
    for node in nodes {
        node.shutdown().await;
    }
    Ok(measured?.calls)
}

/// Has each caller append to its own stream over its own connection, one event per transaction.
async fn insert(
    (database, admin): (&Postgres, &Client),
    table: &str,
    callers: usize,
    seconds: f64,
) -> Result<Summary> {
    // An event store needs a unique index for appends, and another for reading in global order.
    let create = format!(
        "CREATE TABLE {table} (position bigserial UNIQUE, stream text, seq bigint,
            data bytea NOT NULL, written timestamptz NOT NULL DEFAULT now(),
            PRIMARY KEY (stream, seq))"
    );
    admin.batch_execute(&create).await?;
    let sql = format!("INSERT INTO {table} (stream, seq, data) VALUES ($1, $2, $3)");
    let mut connections = Vec::new();
    for _ in 0..callers {
        let client = database.connect().await?;
        connections.push((client.prepare(&sql).await?, client));
    }
    let (latency, window) = (Arc::new(Latency::new()?), Window::new(seconds));
    let mut tasks: JoinSet<Result> = JoinSet::new();
    for (task, (statement, client)) in connections.into_iter().enumerate() {
        let (latency, stream, data) = (latency.clone(), task.to_string(), payload(EVENT_BYTES));
        tasks.spawn(async move {
            for seq in 1_i64.. {
                let began = Instant::now();
                client.execute(&statement, &[&stream, &seq, &&data[..]]).await?;
                if !window.note(&latency, task, began) {
                    break;
                }
            }
            Ok(())
        });
    }
    Ok(join(tasks, window, &latency).await?.calls)
}

/// Starts a cluster whose entities all run on [`LEADER`].
async fn start_hosts(
    run: &Run,
    dir: &Path,
    (nodes, groups): (u32, &GroupArgs),
    callers: usize,
) -> Result<Arc<Cluster>> {
    let cluster = start_gathered(run, dir, nodes, groups).await?;
    for node in 1..=nodes {
        ask::<()>(&cluster, node, &Order::Host { callers }, READY_TIMEOUT).await?;
    }
    Ok(cluster)
}

/// Runs a load's callers on one node.
async fn measure(run: &Run, cluster: &Cluster, node: u32, load: &Asks) -> Result<Summary> {
    let (time, order) = (Duration::from_secs_f64(load.seconds), Order::Ask(load.clone()));
    let work = ask::<Summary>(cluster, node, &order, time + READY_TIMEOUT);
    run.timed(&format!("{} callers on node {node}", load.callers), time, work).await
}
