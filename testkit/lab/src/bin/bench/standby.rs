//! `standby`: the lag of a standby site at half of the primary's maximum load, and its promotion.

use std::process::Stdio;

use duractor_backup::site::Promotion;
use futures_util::future::try_join_all;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};

use crate::{
    entity::{self, Note},
    in_process,
    prelude::*,
};

const TOKEN: &str = "the-benchmark-token";
const CALLERS: usize = 256;
const ENTITIES: usize = 1000;
const EVENT_BYTES: usize = 256;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// The lag below which the standby has caught up with the events from before its start.
const CAUGHT_UP: Duration = Duration::from_secs(1);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) async fn run(run: &Run, args: &cli::Standby) -> Result {
    let (dir, probe) = (run.new_dir()?, run.probe(EVENT_BYTES).await?);
    let (address, time) = (free_addresses(1)?[0], Duration::from_secs_f64(args.seconds));
    let mut primary = Command::new(std::env::current_exe()?)
        .args(["child", "primary"])
        .arg(dir.join("primary"))
        .args([address.to_string(), args.nodes.to_string(), (args.seconds / 6.0).to_string()])
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut output = BufReader::new(primary.stdout.take().ok_or("no output")?).lines();
    let max_per_s: f64 = output.next_line().await?.ok_or("the primary has exited")?.parse()?;

    let (nodes, admins) = start(&dir.join("standby"), args.nodes, address, true).await?;
    let (site, began) = (admins[0].site().ok_or("the site has not started")?, Instant::now());
    let catch_up = async {
        while site.status().await?.lag.is_none_or(|lag| lag > CAUGHT_UP) {
            sleep(SAMPLE_INTERVAL).await;
        }
        site.status().await
    };
    let caught_up = timeout(CATCH_UP_TIMEOUT, catch_up).await;
    let copied = caught_up.map_err(|_| "the standby does not catch up")??.events;
    let (copy_time, began, mut lags) = (began.elapsed(), Instant::now(), Vec::new());
    while lags.is_empty() || began.elapsed() < time {
        sleep(SAMPLE_INTERVAL).await;
        lags.extend(site.status().await?.lag);
    }
    let per_s = (site.status().await?.events - copied) as f64 / began.elapsed().as_secs_f64();

    primary.kill().await?;
    let killed = Instant::now();
    site.promote(Promotion::default()).await?;
    let promotion = killed.elapsed();
    for some in entity::references(&nodes[0], ENTITIES)?.chunks(CALLERS) {
        let note = || Note { data: vec![0; EVENT_BYTES].into(), times: 1 };
        let asks = some.iter().map(|entity| entity.ask(note()).with_generated_request_id());
        try_join_all(asks.map(IntoFuture::into_future)).await?;
    }
    let recovery = killed.elapsed();
    for node in &nodes {
        node.shutdown().await;
    }
    lags.sort_unstable();
    let row = Row::new("standby")
        .with("nodes", args.nodes)
        .number("max_per_s", max_per_s)
        .number("load", per_s / max_per_s)
        .number("copied_per_s", copied as f64 / copy_time.as_secs_f64())
        .number("median_lag_s", lags[lags.len() / 2].as_secs_f64())
        .number("max_lag_s", lags[lags.len() - 1].as_secs_f64())
        .number("promotion_s", promotion.as_secs_f64())
        .number("all_written_s", recovery.as_secs_f64());
    run.print(row, per_s, probe)
}

/// Starts a site. The first node of the primary has the admin server at `primary`.
async fn start(
    dir: &Path,
    nodes: u32,
    primary: SocketAddr,
    is_standby: bool,
) -> Result<(Vec<Node>, Vec<Admin>)> {
    let (mut configs, mut admins) = (in_process::configs(dir, nodes)?, Vec::new());
    for config in &mut configs {
        (config.admin.token, config.site.token) = (TOKEN.into(), TOKEN.into());
        (config.site.name, config.site.peers) =
            ("a".into(), vec![format!("a=http://{primary}").parse()?]);
        if is_standby {
            (config.site.name, config.site.follow) = ("b".into(), "a".into());
        } else if admins.is_empty() {
            config.admin.listen = primary.to_string();
        }
        let admin = Admin::new(config.clone())?;
        admin.listen().await?;
        admins.push(admin);
    }
    let nodes = in_process::start(&configs, CALLERS).await?;
    admins.iter().zip(&nodes).for_each(|(admin, node)| admin.attach(node));
    Ok((nodes, admins))
}

/// Runs the primary: prints its maximum rate, and then writes at half of that until it is killed.
pub(crate) async fn child(dir: &Path, address: SocketAddr, nodes: u32, seconds: f64) -> Result {
    let (nodes, _admins) = start(dir, nodes, address, false).await?;
    let entities = entity::activate(&nodes[0], ENTITIES).await?;
    let done = Arc::new(AtomicU64::new(0));
    let load = |pace: Duration| {
        let mut callers: JoinSet<Result> = JoinSet::new();
        for caller in 0..CALLERS {
            let (entities, done) = (entities.clone(), done.clone());
            callers.spawn(async move {
                let (mut rng, mut next) = (Rng::new(caller as u64), Instant::now());
                loop {
                    let mut data = vec![0; EVENT_BYTES];
                    rng.fill(&mut data);
                    entities[rng.index(ENTITIES)].ask(Note { data: data.into(), times: 1 }).await?;
                    done.fetch_add(1, Relaxed);
                    next += pace;
                    if next > Instant::now() {
                        sleep_until(next).await;
                    }
                }
            });
        }
        callers
    };
    let (unpaced, began) = (load(Duration::ZERO), Instant::now());
    sleep(Duration::from_secs_f64(seconds)).await;
    let max_per_s = done.load(Relaxed).max(1) as f64 / began.elapsed().as_secs_f64();
    drop(unpaced);
    println!("{max_per_s}");
    let mut paced = load(Duration::from_secs_f64(2.0 * CALLERS as f64 / max_per_s));
    paced.join_next().await.ok_or("there are no callers")??
}
