//! Runs the demo at a small scale, with the real binary, child processes and SIGKILL.

use crate::prelude::*;

/// Runs a demo that must end with this exit code and leave no files. Returns its report and log.
async fn ends_with(code: i32, arguments: &str, variables: &[(&str, &str)]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let demo = Process::watch(demo(&dir, arguments).envs(variables.iter().copied())).unwrap();
    let status = demo.ended(4 * PATIENCE).await.unwrap();
    let text = demo.output.all().await + &demo.log.all().await;
    assert_eq!(status.code(), Some(code), "{text}");
    assert_eq!(dir.path().read_dir().unwrap().count(), 0, "files are left behind");
    text
}

/// Checks that a demo succeeds without lost or doubled writes, and returns its report.
pub(crate) async fn passes(arguments: &str) -> String {
    let text = ends_with(0, arguments, &[]).await;
    assert_eq!((row(&text, "lost"), row(&text, "doubled")), ("0", "0"), "{text}");
    text
}

fn row<'a>(text: &'a str, name: &str) -> &'a str {
    text.lines().find_map(|line| line.trim().strip_prefix(name)).expect(text).trim()
}

#[tokio::test]
async fn kills_lose_and_duplicate_nothing() {
    let text = passes("--orders 40 --clients 8 --kills 2").await;
    assert_eq!(text.matches("SIGKILL").count(), 3, "one kill precedes the check: {text}");
    assert!(row(&text, "orders checked").starts_with("40, with 290 events"), "{text}");
    assert!(row(&text, "acknowledged").starts_with("210,"), "{text}");
}

#[tokio::test]
async fn check_detects_lost_order_and_duplicated_request() {
    for (plant, found) in
        [("--kills 0 --plant lost", ("3", "0")), ("--kills 1 --plant doubled", ("0", "1"))]
    {
        let text = ends_with(1, &format!("--orders 40 --clients 8 {plant}"), &[]).await;
        assert_eq!((row(&text, "lost"), row(&text, "doubled")), found, "{text}");
    }
}

#[tokio::test]
async fn kept_server_has_load_and_stops_with_the_demo() {
    let dir = tempfile::tempdir().unwrap();
    let demo = Process::watch(&mut demo(&dir, "--keep")).unwrap();
    let list = demo.output.next(", orders ").await.unwrap() + "/orders";
    let first = async || {
        request(Method::GET, &list, &Value::Null).await.map(|it| it.1["orders"][0].clone())
    };
    until("an order is listed", async || first().await.unwrap().is_object()).await;
    demo.terminate().await.unwrap();
    assert_eq!((first().await, dir.path().read_dir().unwrap().count()), (None, 0));
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn check_detects_second_charge() {
        let text =
            ends_with(1, "--orders 40 --clients 8 --nodes 3 --kills 0 --plant charged-twice", &[])
                .await;
        assert!(text.contains("was charged [") && !text.contains("exactly one charge"), "{text}");
    }

    /// The demo fails if a server warns that it could not hand off all its shards.
    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn incomplete_handoff_fails_the_demo() {
        let too_short = [("DURACTOR_CLUSTER_HAND_OVER_MS", "1")];
        let text = ends_with(1, "--orders 40 --clients 2 --nodes 3 --rolling", &too_short).await;
        assert!(text.contains("without handing off all its shards"), "{text}");
    }

    /// Follows the operator's procedure: each node is drained before it is stopped.
    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn rolling_restart_with_drain_fails_no_request() {
        let text = passes("--orders 160 --clients 4 --nodes 3 --rolling --drain").await;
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
    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn rolling_restart_fails_no_request() {
        let text = passes("--orders 800 --clients 4 --nodes 3 --rolling").await;
        assert_eq!(text.matches("stopped on SIGTERM").count(), 3, "{text}");
        assert!(text.contains("versions 2.0.0, 1.0.0, 1.0.0"), "{text}");
        assert!(text.contains(" 0 requests failed"), "{text}");
    }

    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn cluster_survives_leader_kill_without_loss() {
        let text = passes("--orders 40 --clients 8 --nodes 3 --kills 1").await;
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
