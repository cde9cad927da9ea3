//! Runs the demo at a small scale, with the real binary, child processes and SIGKILL.

use std::process::Output;

use orders::certs;

use crate::prelude::*;

fn demo(arguments: &[&str]) -> (Output, String) {
    run(&[&["--orders", "40", "--clients", "8"], arguments].concat())
}

fn run(arguments: &[&str]) -> (Output, String) {
    let data_dir = tempfile::tempdir().unwrap();
    let mut demo = process::orders(&["demo"]).into_std();
    let run = demo.args(arguments).env("TMPDIR", data_dir.path()).output().unwrap();
    let left: Vec<_> = data_dir.path().read_dir().unwrap().collect();
    assert!(left.is_empty(), "left behind: {left:?}");
    let text = String::from_utf8(run.stdout.clone()).unwrap();
    (run, text)
}

fn row<'a>(text: &'a str, name: &str) -> &'a str {
    text.lines().find_map(|line| line.trim().strip_prefix(name)).expect(text).trim()
}

/// Checks that a demo succeeded without lost or doubled writes, and returns its report.
#[track_caller]
fn passed((run, text): (Output, String)) -> String {
    assert!(run.status.success(), "{text}{}", String::from_utf8_lossy(&run.stderr));
    assert_eq!((row(&text, "lost"), row(&text, "doubled")), ("0", "0"), "{text}");
    text
}

/// Sends SIGTERM to a server, which must then exit successfully.
async fn terminate(mut server: Child) {
    process::signal(&server, "-TERM").await;
    assert!(server.wait().await.unwrap().success());
}

/// Runs a standalone server that must fail, and returns its log.
async fn fail_to_serve(listen: &str, data_dir: &Path, filter: &str) -> String {
    let mut server = process::orders(&["serve", "--listen", listen, "--data"]);
    server.arg(data_dir).env("RUST_LOG", filter).env_remove("NO_COLOR");
    let output = server.output().await.unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Runs a server whose port is taken, and returns its log.
async fn serve_on_taken_port(filter: &str) -> String {
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let data_dir = tempfile::tempdir().unwrap();
    fail_to_serve(&taken.local_addr().unwrap().to_string(), data_dir.path(), filter).await
}

#[test]
fn kills_lose_and_duplicate_nothing() {
    let text = passed(demo(&["--kills", "2"]));
    assert_eq!(
        text.matches("SIGKILL").count(),
        3,
        "expected two kills, plus one before the check: {text}"
    );
    assert!(row(&text, "orders checked").starts_with("40, with 290 events"), "{text}");
    assert!(row(&text, "acknowledged").starts_with("210,"), "{text}");
}

#[test]
fn check_detects_lost_order() {
    let (run, text) = demo(&["--kills", "0", "--plant", "lost"]);
    assert_eq!(run.status.code(), Some(1), "{text}");
    assert_eq!((row(&text, "lost"), row(&text, "doubled")), ("3", "0"), "{text}");
}

#[test]
fn check_detects_duplicated_request() {
    let (run, text) = demo(&["--kills", "1", "--plant", "doubled"]);
    assert_eq!(run.status.code(), Some(1), "{text}");
    assert_eq!((row(&text, "lost"), row(&text, "doubled")), ("0", "1"), "{text}");
}

#[tokio::test]
async fn server_stops_on_sigterm_and_holds_port_and_directory_exclusively() {
    let data_dir = tempfile::tempdir().unwrap();
    let mut first = process::orders(&["serve", "--listen=127.0.0.1:0", "--data"]);
    let (first, url) = process::launch(first.arg(data_dir.path()).env("RUST_LOG", "off")).await;
    let address = url.strip_prefix("http://").unwrap();

    let same_dir = fail_to_serve("127.0.0.1:0", data_dir.path(), "off").await;
    assert!(same_dir.contains("is in use by another process"), "{same_dir}");
    let elsewhere = tempfile::tempdir().unwrap();
    let same_port = fail_to_serve(address, elsewhere.path(), "off").await;
    assert!(same_port.contains(&format!("cannot listen on {address}")), "{same_port}");

    terminate(first).await;
}

#[tokio::test]
async fn server_waiting_for_cluster_stops_on_sigterm() {
    let data_dir = tempfile::tempdir().unwrap();
    let dir = data_dir.path().to_owned();
    let options = certs::Options { dir, cluster: "never".into(), nodes: 2, first_port: 0 };
    let configs = certs::write(&options, &free_addresses(2).unwrap()).unwrap();
    let mut server = process::orders(&["serve", "--listen=127.0.0.1:0", "--config"]);
    server.arg(&configs[0]).env("RUST_LOG", "info").stderr(Stdio::piped());
    let mut server = server.spawn().unwrap();
    // By its first log line, the handlers are installed. The other node never starts.
    let mut log = BufReader::new(server.stderr.take().unwrap());
    log.read_line(&mut String::new()).await.unwrap();
    terminate(server).await;
}

#[tokio::test]
async fn server_shuts_node_down_if_port_is_taken() {
    let log = serve_on_taken_port("info").await;
    assert!(log.contains("the node is shut down") && log.contains("cannot listen on"), "{log}");
}

#[tokio::test]
async fn piped_log_has_bare_identifiers_and_no_color_codes() {
    // The port is taken, so the server exits after its journal has elected itself in every shard.
    let log = serve_on_taken_port("duractor=debug").await;
    assert!(log.contains("shard=0 ") && !log.contains("shard=shard"), "{log}");
    assert!(!log.contains('\x1b'), "{log}");
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn check_detects_second_charge() {
        let (run, text) = demo(&["--nodes", "3", "--kills", "0", "--plant", "charged-twice"]);
        assert_eq!(run.status.code(), Some(1), "{text}");
        assert!(text.contains("was charged [") && !text.contains("exactly one charge"), "{text}");
    }

    /// The demo fails if a server warns that it could not hand off all its shards.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn incomplete_handoff_fails_the_demo() {
        let data_dir = tempfile::tempdir().unwrap();
        let run = process::orders(&["demo"])
            .into_std()
            .args(["--orders", "40", "--clients", "2", "--nodes", "3", "--rolling"])
            // This timeout is always too short. The nodes inherit it from the demo.
            .env("DURACTOR_CLUSTER_HAND_OVER_MS", "1")
            .env("TMPDIR", data_dir.path())
            .output()
            .unwrap();
        let log = String::from_utf8(run.stderr).unwrap();
        assert_eq!(run.status.code(), Some(1), "{log}");
        assert!(log.contains("without handing off all its shards"), "{log}");
    }

    /// Follows the operator's procedure: each node is drained before it is stopped.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn rolling_restart_with_drain_fails_no_request() {
        let text = passed(run(&[
            "--orders",
            "160",
            "--clients",
            "4",
            "--nodes",
            "3",
            "--rolling",
            "--drain",
        ]));
        let steps = text.lines().filter_map(|line| {
            let (node, what) = line.trim().strip_prefix("node ")?.split_once(' ')?;
            let step =
                ["is drained", "stopped on SIGTERM"].into_iter().find(|it| what.starts_with(it));
            Some((node, step?))
        });
        let one = |node| [(node, "is drained"), (node, "stopped on SIGTERM")];
        assert_eq!(steps.collect::<Vec<_>>(), [one("1"), one("2"), one("3")].concat(), "{text}");
        assert!(text.contains(" 0 requests failed"), "{text}");
    }

    /// Clients that retry on 503, and try another node if a connection fails, see no failures.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn rolling_restart_fails_no_request() {
        let text = passed(run(&["--orders", "800", "--clients", "4", "--nodes", "3", "--rolling"]));
        assert_eq!(text.matches("stopped on SIGTERM").count(), 3, "{text}");
        assert!(text.contains("versions 2.0.0, 1.0.0, 1.0.0"), "{text}");
        assert!(text.contains(" 0 requests failed"), "{text}");
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn cluster_survives_leader_kill_without_loss() {
        let text = passed(demo(&["--nodes", "3", "--kills", "1"]));
        assert_eq!(text.matches("SIGKILL").count(), 1, "{text}");
        assert!(text.contains("is back and has caught up"), "{text}");
        assert!(
            text.contains("20 checkouts: 13 shipped and paid, 7 rejected and compensated"),
            "{text}"
        );
        assert!(text.contains("the receiver got each notice once"), "{text}");
        assert!(text.contains("each order paid by card has exactly one charge"), "{text}");
        // Every order is read from every node.
        assert!(row(&text, "orders checked").starts_with("120, with 870 events"), "{text}");
    }
}
