//! The memory budget of a real process in a real cgroup. The test needs the memory controller of
//! cgroups version 1, and the right to create cgroups below its own.

use std::path::PathBuf;

use futures_util::StreamExt;
use orders_lab::client::send;

use crate::{connections::begin, prelude::*};

const MIB: u64 = 1 << 20;

/// A cgroup with a limit, like a pod. Each of its processes is in a child cgroup without one, and
/// must be dropped first.
struct Pod {
    dir: PathBuf,
    containers: Vec<PathBuf>,
}

impl Pod {
    fn create() -> Self {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap();
        let own = groups.lines().find_map(|line| line.split_once(":memory:"));
        let own = own.expect("the memory controller uses cgroups version 1").1;
        let test = std::thread::current().name().unwrap_or_default().replace(':', "-");
        let dir = format!("/sys/fs/cgroup/memory{own}/duractor-{}-{test}", std::process::id());
        fs::create_dir(&dir).expect("the test may create a cgroup");
        Self { dir: dir.into(), containers: Vec::new() }
    }

    fn set_limit(&self, bytes: u64) {
        fs::write(self.dir.join("memory.limit_in_bytes"), bytes.to_string()).unwrap();
    }

    fn usage(&self) -> u64 {
        fs::read_to_string(self.dir.join("memory.usage_in_bytes")).unwrap().trim().parse().unwrap()
    }

    /// Creates a container, and returns the arguments with which a shell runs a program in it.
    fn enter(&mut self) -> [String; 3] {
        let dir = self.dir.join(self.containers.len().to_string());
        fs::create_dir(&dir).unwrap();
        self.containers.push(dir.clone());
        ["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#, dir.to_str().unwrap()].map(Into::into)
    }

    /// Starts `dd` with an output that is never read.
    fn dd(&mut self, arguments: &[&str]) -> Process {
        let mut command = Command::new("sh");
        command.args(self.enter()).args(["dd", "if=/dev/zero"]).args(arguments);
        Process::spawn(command.stdout(Stdio::piped())).unwrap()
    }

    async fn serve(&mut self, dir: &TempDir) -> Server {
        let mut node = server(dir.path(), &["--data=data"], &[]);
        node.args.splice(..0, self.enter().into_iter().chain([program().display().to_string()]));
        node.program = "/bin/sh".into();
        node.env.remove("RUST_LOG");
        node.start().await.unwrap();
        node
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        self.containers.iter().for_each(|dir| drop(fs::remove_dir(dir)));
        assert!(fs::remove_dir(&self.dir).is_ok() || std::thread::panicking(), "{:?}", self.dir);
    }
}

#[tokio::test]
#[ignore = "needs a memory cgroup; .ci/servers runs it"]
async fn budget_follows_the_limit_and_the_other_processes_of_a_parent_cgroup() {
    // The system's temporary directory may be a tmpfs, whose files are not page cache.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut pod = Pod::create();
    pod.set_limit(499 * MIB);
    let node = pod.serve(&dir).await;
    // Returns the memory in use when the node noticed a limit.
    let noticed = async |message: &str, limit: u64| -> u64 {
        let find = async || {
            let (log, limit) = (node.log.so_far().await, format!(" limit={limit}"));
            let line = log.lines().find(|it| it.contains(message) && it.contains(&limit))?;
            line.split_once("used=")?.1.split(' ').next()?.parse().ok()
        };
        eventually(message, find).await
    };
    let orders = format!("http://{}/orders", node.service);
    let place = async || request(Method::POST, &orders, &order_of("ada")).await.map(|it| it.0);
    let (accepted, rejected) = (Some(StatusCode::CREATED), Some(StatusCode::SERVICE_UNAVAILABLE));

    until("the node serves", async || place().await == accepted).await;
    noticed("memory limit determined", 499 * MIB).await;

    let file = format!("of={}/cached", dir.path().display());
    pod.dd(&[&file, "bs=1M", "count=600", "conv=fsync"]).succeeded(PATIENCE).await.unwrap();
    let limit = 500 * MIB;
    // The kernel can reclaim far more than it needs at a time, also when a limit is lowered.
    for _ in 0..100 {
        if pod.usage() > limit / 100 * 97 {
            break;
        }
        let append = [&file, "bs=1M", "count=4", "oflag=append", "conv=fsync,notrunc"];
        pod.dd(&append).succeeded(PATIENCE).await.unwrap();
    }
    pod.set_limit(limit);
    let used = noticed("memory limit changed", limit).await;
    assert!(pod.usage() > limit / 100 * 95, "page cache must fill the cgroup");
    assert_eq!(place().await, accepted);
    assert!(!node.log.so_far().await.contains("memory is short"));

    // This process keeps its block in memory, because it cannot write it.
    let block = format!("bs={}", limit / 100 * 94 - used);
    let _holder = pod.dd(&[&block, "count=1"]);
    until("the node rejects commands", async || place().await == rejected).await;
    let status = node.get(STATUS).await;
    println!("{}", status["problems"]);
    assert_eq!(status["health"], "degraded");
    assert!(status["problems"].to_string().contains("of 500 MiB are in use"), "{status}");

    pod.set_limit(1024 * MIB);
    noticed("memory limit changed", 1024 * MIB).await;
    assert_eq!(place().await, accepted);
    pod.set_limit(limit);
    until("the node rejects commands again", async || place().await == rejected).await;
}

#[tokio::test]
#[ignore = "needs a memory cgroup; .ci/servers runs it"]
async fn stalled_streams_and_idle_connections_neither_kill_a_node_nor_lock_others_out() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut pod = Pod::create();
    pod.set_limit(512 * MIB);
    let node = pod.serve(&dir).await;
    let address = node.service;
    for target in ["POST /orders", "POST /api/order/1/Pay"] {
        let huge = "content-type: application/json\r\ncontent-length: 10000000000\r\n";
        assert_eq!(begin(address, target, huge).await.1, 413, "{target}");
    }

    let (pool, tenants) = (orders::web::pool(), ["a", "b", "c", "d"]);
    let (url, order) = (format!("http://{address}/orders"), order_of("ada"));
    let place = async |number: usize| {
        let tenant = [("x-tenant", tenants[number % 4])];
        loop {
            // A full server may close a pooled connection just as it is used again.
            if let Ok(reply) = send(&pool, &Method::POST, &url, &tenant, &order, PATIENCE).await {
                return assert_eq!(reply.status, StatusCode::CREATED, "{reply:?}");
            }
        }
    };
    let write = async |phase: &str, count: usize| {
        let began = Instant::now();
        futures_util::stream::iter(0..count).for_each_concurrent(64, &place).await;
        println!("{phase}: {:.0} writes a second", count as f64 / began.elapsed().as_secs_f64());
    };
    write("alone", 20_000).await;

    let mut clients = Vec::new();
    let rude = async {
        let stall = async |number: usize| {
            let tenant = format!("x-tenant: {}\r\n", tenants[number / 250]);
            begin(address, "GET /events?after=start", &tenant).await
        };
        clients.extend(
            futures_util::stream::iter(0..1_000).map(stall).buffered(50).collect::<Vec<_>>().await,
        );
        for _ in 0..5_000 {
            let idle = begin(address, "GET /alive", "").await;
            assert_eq!(idle.1, 200);
            clients.push(idle);
        }
    };
    tokio::join!(write("while they arrive", 10_000), rude);
    let open = |tenant: &[(TcpStream, u16)]| tenant.iter().filter(|it| it.1 == 200).count();
    let open: Vec<_> = clients[..1_000].chunks(250).map(open).collect();
    assert!(open.iter().all(|it| *it > 0) && clients.iter().all(|it| [200, 503].contains(&it.1)));
    write("beside them", 10_000).await;

    let status = fs::read_to_string(format!("/proc/{}/status", node.pid)).unwrap();
    println!("streams: {open:?}, {:?}", status.lines().find(|it| it.starts_with("VmHWM")));
    node.terminate().await.unwrap();
    let log = node.log.all().await;
    assert!(log.contains("at its limit of connections") && !log.contains("grace period expired"));
}
