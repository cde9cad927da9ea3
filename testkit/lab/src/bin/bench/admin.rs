//! `admin`: the throughput that remains while the admin server is scraped and polled.

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::{
    entity::{self, Note},
    in_process,
    load::payload,
    prelude::*,
};

const TOKEN: &str = "the-benchmark-token";
/// The routes that an open dashboard polls.
const DASHBOARD: [&str; 2] = ["/api/v1/cluster/status", "/api/v1/cluster/stats"];
/// The limit on a request.
const LIMIT: Duration = Duration::from_secs(60);

/// The commands and the CPU seconds in one or more windows, and their length in seconds.
#[derive(Default, Clone, Copy)]
struct Work {
    commands: f64,
    cpu: f64,
    seconds: f64,
}

impl Work {
    fn per_s(self) -> f64 {
        self.commands / self.seconds
    }

    fn cpu_us(self) -> f64 {
        self.cpu * 1e6 / self.commands.max(1.0)
    }

    fn plus(self, other: Self) -> Self {
        Self {
            commands: self.commands + other.commands,
            cpu: self.cpu + other.cpu,
            seconds: self.seconds + other.seconds,
        }
    }
}

pub(crate) async fn run(run: &Run, args: &cli::Admin) -> Result {
    let (dir, before) = (run.new_dir()?, run.probe(args.event_bytes).await?);
    let (nodes, servers) = start(&dir, args).await?;
    let time = Duration::from_secs_f64(args.window_seconds * (2 * args.pairs + 1) as f64);
    let pairs = run.timed("admin", time, measure(&nodes[0], &servers, args)).await?;
    for node in &nodes {
        node.shutdown().await;
    }
    let probe = before.and(run.probe(args.event_bytes).await?);
    let total = |side: usize| pairs.iter().fold(Work::default(), |sum, pair| sum.plus(pair[side]));
    let (quiet, watched) = (total(0), total(1));
    let kept = watched.per_s() / quiet.per_s();
    let squares =
        pairs.iter().map(|[quiet, watched]| (watched.per_s() - kept * quiet.per_s()).powi(2));
    let variance = squares.sum::<f64>() / (args.pairs * (args.pairs - 1)) as f64;
    let row = Row::new("admin")
        .with("nodes", args.nodes)
        .with("callers", args.callers)
        .with("pairs", args.pairs)
        .number("quiet_per_s", quiet.per_s())
        .number("watched_per_s", watched.per_s())
        .number("kept", kept)
        .number("kept_error", variance.sqrt() / quiet.per_s())
        .number("quiet_cpu_us", quiet.cpu_us())
        .number("watched_cpu_us", watched.cpu_us());
    run.print(row, watched.per_s(), probe)
}

/// Starts the nodes, each with an admin server, and waits until no shard is moving.
async fn start(dir: &Path, args: &cli::Admin) -> Result<(Vec<Node>, Vec<SocketAddr>)> {
    let (configs, mut admins, mut servers) =
        (in_process::configs(dir, args.nodes)?, vec![], vec![]);
    for mut config in configs.iter().cloned() {
        (config.admin.listen, config.admin.token) = ("127.0.0.1:0".into(), TOKEN.into());
        let admin = Admin::new(config)?;
        servers.extend(admin.listen().await?);
        admins.push(admin);
    }
    let nodes = in_process::start(&configs, args.callers).await?;
    admins.iter().zip(&nodes).for_each(|(admin, node)| admin.attach(node));
    Ok((nodes, servers))
}

/// Runs the load, and returns the quiet and the watched window of each pair.
async fn measure(node: &Node, servers: &[SocketAddr], args: &cli::Admin) -> Result<Vec<[Work; 2]>> {
    let entities = entity::activate(node, args.entities).await?;
    let (done, data) = (Arc::new(AtomicU64::new(0)), payload(args.event_bytes));
    let mut callers: JoinSet<Result> = JoinSet::new();
    for caller in 0..args.callers {
        let (entities, done, data) = (entities.clone(), done.clone(), data.clone());
        callers.spawn(async move {
            let mut rng = Rng::new(caller as u64);
            loop {
                let entity = &entities[rng.index(entities.len())];
                entity.ask(Note { data: data.clone(), times: 1 }).await?;
                done.fetch_add(1, Relaxed);
            }
        });
    }
    let length = Duration::from_secs_f64(args.window_seconds);
    window(&done, servers, length).await?;
    let (mut pairs, mut rng) = (Vec::new(), Rng::new(0));
    for _ in 0..args.pairs {
        // A random order keeps drift and periodic work, such as sealing, from favoring one side.
        let (mut pair, first) = ([Work::default(); 2], rng.index(2));
        for side in [first, 1 - first] {
            pair[side] = window(&done, if side == 0 { &[] } else { servers }, length).await?;
        }
        pairs.push(pair);
        if let Some(ended) = callers.try_join_next() {
            ended??;
        }
    }
    callers.shutdown().await;
    Ok(pairs)
}

/// Measures one window, in which each server is scraped and the first is polled like a dashboard.
async fn window(done: &AtomicU64, servers: &[SocketAddr], length: Duration) -> Result<Work> {
    let (began, commands, cpu) = (Instant::now(), done.load(Relaxed), system::cpu_seconds()?);
    for second in 0..length.as_secs_f64().ceil() as u64 {
        sleep_until(began + Duration::from_secs(second)).await;
        let polls = servers.iter().take(1).flat_map(|server| DASHBOARD.map(|path| (server, path)));
        let requests: Vec<_> = servers.iter().map(|it| (it, "/metrics")).chain(polls).collect();
        for (server, path) in requests {
            timeout(LIMIT, get(*server, path)).await??;
        }
    }
    sleep_until(began + length).await;
    Ok(Work {
        commands: (done.load(Relaxed) - commands) as f64,
        cpu: system::cpu_seconds()? - cpu,
        seconds: began.elapsed().as_secs_f64(),
    })
}

async fn get(server: SocketAddr, path: &str) -> Result {
    let (mut stream, mut response) = (TcpStream::connect(server).await?, Vec::new());
    let headers = format!("host: {server}\r\nauthorization: Bearer {TOKEN}\r\nconnection: close");
    stream.write_all(format!("GET {path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).await?;
    stream.read_to_end(&mut response).await?;
    match response.starts_with(b"HTTP/1.1 200") {
        true => Ok(()),
        false => Err(format!("GET {path}: {}", String::from_utf8_lossy(&response)).into()),
    }
}
