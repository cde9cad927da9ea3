//! The memory budget of a real process in a real cgroup. The test needs the memory controller of
//! cgroups version 1, and the right to create cgroups below its own.

use std::path::PathBuf;

use futures_util::StreamExt;
use orders::web::exchange_within;

use super::{PATIENCE, TOKEN, eventually, request, until};
use crate::{http::begin, prelude::*};

const MIB: u64 = 1 << 20;

/// A cgroup with a limit, like a pod. Each of its processes is in a child cgroup without one.
struct Pod {
    dir: PathBuf,
    containers: Vec<(PathBuf, std::process::Child)>,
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

    /// Starts a program whose output is never read, and whose errors go to a file.
    fn run(&mut self, arguments: &[&str], log: &Path) -> &mut std::process::Child {
        let (at, log) = (self.containers.len(), fs::File::create(log).unwrap());
        let dir = self.dir.join(at.to_string());
        fs::create_dir(&dir).unwrap();
        let mut command = std::process::Command::new("sh");
        command.args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#]).arg(&dir);
        command.args(arguments).env("DURACTOR_ADMIN_TOKEN", TOKEN).env_remove("RUST_LOG");
        self.containers.push((dir, command.stdout(Stdio::piped()).stderr(log).spawn().unwrap()));
        &mut self.containers[at].1
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        for (dir, process) in &mut self.containers {
            let _ = process.kill().and_then(|()| process.wait());
            let _ = fs::remove_dir(dir);
        }
        assert!(fs::remove_dir(&self.dir).is_ok() || std::thread::panicking(), "{:?}", self.dir);
    }
}

#[tokio::test]
#[ignore = "needs a memory cgroup; .ci/servers runs it"]
async fn budget_follows_the_limit_and_the_other_processes_of_a_parent_cgroup() {
    // The system's temporary directory may be a tmpfs, whose files are not page cache.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = |name| dir.path().join(name);
    let addresses = free_addresses(2).unwrap();
    let [service, admin] = [0, 1].map(|at| addresses[at].to_string());
    let log = || fs::read_to_string(path("log")).unwrap();
    // Returns the memory in use when the node noticed a limit.
    let noticed = async |message: &str, limit: u64| -> u64 {
        let find = async || {
            let (log, limit) = (log(), format!(" limit={limit}"));
            let line = log.lines().find(|it| it.contains(message) && it.contains(&limit))?;
            println!("{line}");
            line.split_once("used=")?.1.split(' ').next()?.parse().ok()
        };
        eventually(message, find).await
    };
    let order =
        json!({"customer": "ada", "lines": [{"sku": "tea", "quantity": 2, "unit_cents": 5}]});
    let orders = format!("http://{service}/orders");
    let place = async || request(Method::POST, &orders, &order).await.map(|it| it.0);
    let (accepted, rejected) = (Some(StatusCode::CREATED), Some(StatusCode::SERVICE_UNAVAILABLE));

    let mut pod = Pod::create();
    pod.set_limit(512 * MIB);
    let data = format!("--data={}", path("data").display());
    let program = env!("CARGO_BIN_EXE_orders");
    pod.run(&[program, "serve", &data, "--listen", &service, "--admin", &admin], &path("log"));
    until("the node serves", async || place().await == accepted).await;
    noticed("memory limit determined", 512 * MIB).await;

    let file = format!("of={}", path("cached").display());
    let write = ["dd", "if=/dev/zero", &file, "bs=1M", "count=600", "conv=fsync"];
    assert!(pod.run(&write, &path("write")).wait().unwrap().success());
    let limit = 500 * MIB;
    pod.set_limit(limit);
    let used = noticed("memory limit changed", limit).await;
    assert!(pod.usage() > limit / 100 * 95, "page cache must fill the cgroup");
    assert_eq!(place().await, accepted);
    assert!(!log().contains("memory is short"), "{}", log());

    // This process keeps its block in memory, because it cannot write it.
    let block = format!("bs={}", limit / 100 * 94 - used);
    pod.run(&["dd", "if=/dev/zero", &block, "count=1"], &path("hold"));
    until("the node rejects commands", async || place().await == rejected).await;
    let status = format!("http://{admin}/api/v1/cluster/status");
    let (_, status) = request(Method::GET, &status, &Value::Null).await.unwrap();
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
    let address = free_addresses(1).unwrap()[0];
    let (data, listen) = (format!("--data={}/data", dir.path().display()), address.to_string());
    let mut pod = Pod::create();
    pod.set_limit(512 * MIB);
    let log = dir.path().join("log");
    pod.run(&[env!("CARGO_BIN_EXE_orders"), "serve", &data, "--listen", &listen], &log);
    until("the node listens", async || TcpStream::connect(address).await.is_ok()).await;
    for target in ["POST /orders", "POST /api/order/1/Pay"] {
        let huge = "content-type: application/json\r\ncontent-length: 10000000000\r\n";
        assert_eq!(begin(address, target, huge).await.1, 413, "{target}");
    }

    let (pool, tenants) = (orders::web::pool(), ["a", "b", "c", "d"]);
    let order =
        json!({"customer": "ada", "lines": [{"sku": "tea", "quantity": 2, "unit_cents": 5}]});
    let place = async |number: usize| {
        loop {
            let request = axum::http::Request::post(format!("http://{address}/orders"));
            let request = request.header("content-type", "application/json");
            let request =
                request.header("x-tenant", tenants[number % 4]).body(order.to_string().into());
            // A full server may close a pooled connection just as it is used again.
            if let Ok((status, body)) = exchange_within(PATIENCE, &pool, request.unwrap()).await {
                return assert_eq!(status, StatusCode::CREATED, "{body:?}");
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

    let node = &mut pod.containers[0].1;
    let status = fs::read_to_string(format!("/proc/{}/status", node.id())).unwrap();
    println!("streams: {open:?}, {:?}", status.lines().find(|it| it.starts_with("VmHWM")));
    let log = || fs::read_to_string(&log).unwrap();
    assert!(log().contains("at its limit of connections"), "{}", log());
    let pid = node.id().to_string();
    assert!(std::process::Command::new("kill").arg(pid).status().unwrap().success());
    assert!(eventually("the node stops", async || node.try_wait().unwrap()).await.success());
    assert!(!log().contains("grace period expired"), "{}", log());
}
