//! `broker`: a source and a publisher with a real broker.

use duractor::broker::{Broker, Message};

use super::{
    commands::{NODES, drive, look, on, on_all, start},
    service::{Arrivals, EVENT_BYTES, Load, Order},
    start::cluster_row,
    topics::{self, IN, OUT},
};
use crate::{
    cli::{Features, Keys},
    load::Payloads,
    prelude::*,
};

const ENTITIES: usize = 10_000;
const CALLERS: usize = 64;
/// The number of records that are produced together.
const BATCH: u64 = 10_000;
const TICK: Duration = Duration::from_millis(50);

pub(crate) async fn run(run: &Run, args: &cli::Broker) -> Result {
    let (broker, records) = (topics::connect()?, args.records as u64);
    if stored(&broker, IN).await? + stored(&broker, OUT).await? > 0 {
        return Err(format!("the topics {IN} and {OUT} must be new").into());
    }
    let probes = run.probes(EVENT_BYTES, NODES).await?;
    let row = |case: &str| cluster_row("broker", NODES, &args.groups).with("case", case);
    let print = |row: Row, rate: f64, direct: f64| {
        let row = row.number("per_s", rate).number("direct_per_s", direct);
        run.print(row.number("over_direct", rate / direct), rate, probes.clone())
    };
    let filled = async |role| -> Result<Arc<Cluster>> {
        let cluster = start(run, &run.new_dir()?, &args.groups, Features::None, &[role]).await?;
        on_all::<()>(&cluster, Order::Fill { entities: ENTITIES }).await?;
        Ok(cluster)
    };
    let produce = async |count, keys| run.busy("producing", produce(&broker, count, keys)).await;
    let time = Duration::from_secs_f64(args.seconds);

    let cluster = filled(OUT).await?;
    let (rate, commands) = call(&cluster, (ENTITIES, CALLERS), time).await?;
    let ended = Instant::now();
    while stored(&broker, OUT).await? < commands + ENTITIES as u64 {
        sleep(TICK).await;
    }
    let published = row("published").number("catch_up_s", ended.elapsed().as_secs_f64());
    on::<()>(&cluster, 1, Order::PausePublisher).await?;
    let direct = call(&cluster, (ENTITIES, CALLERS), time).await?.0;
    print(published, rate, direct)?;
    cluster.shutdown().await?;

    let cluster = filled(IN).await?;
    pause(&cluster).await?;
    produce(records, ENTITIES).await?;
    let rate = consume(&cluster, records, 0).await?;
    let none_waiting = rss_mb(&cluster);
    print(row("backlog"), rate, direct)?;
    pause(&cluster).await?;
    let direct = call(&cluster, (1, 1), time).await?.0;
    produce(records / 5, 1).await?;
    print(row("one entity"), consume(&cluster, records / 5, 0).await?, direct)?;
    cluster.shutdown().await?;

    produce(9 * records - records / 5, ENTITIES).await?;
    let cluster = filled(IN).await?;
    consume(&cluster, 10 * records, 9 * records).await?;
    let waiting = rss_mb(&cluster);
    let row = row("memory").number("rss_mb", waiting).number("none_waiting_mb", none_waiting);
    run.print(row.number("over_none_waiting", waiting / none_waiting), rate, probes)?;
    cluster.shutdown().await
}

/// Returns the number of records in a topic.
async fn stored(broker: &impl Broker, topic: &str) -> Result<u64> {
    let mut count = 0;
    for partition in 0..broker.partitions(topic).await? {
        let bounds = broker.bounds(topic, partition).await?;
        count += bounds.end - bounds.first;
    }
    Ok(count)
}

async fn produce(broker: &impl Broker, count: u64, keys: usize) -> Result {
    let (payloads, mut rng) = (Payloads::new(EVENT_BYTES), Rng::new(count));
    for done in (0..count).step_by(BATCH as usize) {
        let message = |_| {
            let mut message = Message::default().key(rng.index(keys).to_string());
            message.value = Some(payloads.next(&mut rng));
            message
        };
        broker.publish(IN, (done..count.min(done + BATCH)).map(message).collect()).await?;
    }
    Ok(())
}

/// Runs callers, and returns their rate and the number of their commands.
async fn call(
    cluster: &Cluster,
    (entities, callers): (usize, usize),
    time: Duration,
) -> Result<(f64, u64)> {
    let arrivals = Arrivals::Callers(callers);
    drive(cluster, Load { entities, keys: Keys::Uniform, arrivals }).await?;
    sleep(time).await;
    on_all::<()>(cluster, Order::Drive(None)).await?;
    match look(cluster).await? {
        (calls, errors) if errors.is_empty() => {
            Ok((calls.count as f64 / time.as_secs_f64(), calls.count))
        }
        (_, errors) => Err(format!("a command failed: {}", errors[0]).into()),
    }
}

/// Pauses the source, and lets its readers notice that.
async fn pause(cluster: &Cluster) -> Result {
    on::<()>(cluster, 1, Order::Consume(false)).await?;
    sleep(Duration::from_secs(2)).await;
    Ok(())
}

async fn lag(cluster: &Cluster) -> Result<u64> {
    on(cluster, 1, Order::Lag).await
}

/// Resumes the source, and returns its rate until only `left` of the `waiting` records remain.
async fn consume(cluster: &Cluster, waiting: u64, left: u64) -> Result<f64> {
    // The lag is that of the last checkpoints.
    sleep(Duration::from_secs(2)).await;
    let began = Instant::now();
    on::<()>(cluster, 1, Order::Consume(true)).await?;
    while lag(cluster).await? > left {
        sleep(TICK).await;
    }
    Ok((waiting - left) as f64 / began.elapsed().as_secs_f64())
}

/// Returns the memory of the largest node.
fn rss_mb(cluster: &Cluster) -> f64 {
    let all = cluster.pids().into_iter().filter_map(|it| system::rss_bytes_of(it).ok());
    all.max().unwrap_or(0) as f64 / 1e6
}
