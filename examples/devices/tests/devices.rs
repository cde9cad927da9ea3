//! Runs the program at a small scale, and tests what happens to a device that stops reporting.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::{path::Path, process::Command, time::Duration};

use devices::{
    device::{DeviceEvent, Devices, Look, Overdue, Report},
    nodes::Nodes,
};
use duractor::{Seq, golden, schema::golden_command};
use serde_json::Value;
use tokio::time::{sleep, timeout};

fn run(arguments: &[&str]) -> Value {
    let dir = tempfile::tempdir().unwrap();
    let run = Command::new(env!("CARGO_BIN_EXE_devices"))
        .args(["--json", "--entities", "300", "--active", "40", "--sample", "30"])
        .args(arguments)
        .arg("--data")
        .arg(dir.path())
        .output()
        .unwrap();
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    let left: Vec<_> = dir.path().read_dir().unwrap().collect();
    assert!(left.is_empty(), "left behind: {left:?}");
    serde_json::from_slice(&run.stdout).unwrap()
}

#[test]
fn killed_node_serves_all_devices_with_few_in_memory() {
    let outcome = run(&[]);
    assert_eq!(outcome["wrong"], 0, "{outcome}");
    // The limit is soft: devices with work in flight stay in memory briefly.
    let active = outcome["active"].as_u64().unwrap();
    assert!((20..=80).contains(&active), "{outcome}");
    assert!(outcome["served_ms"].as_f64() > outcome["up_ms"].as_f64(), "{outcome}");
}

/// The check compares only the readings, so a short `--silent-after` does not fail it.
#[test]
fn silent_devices_are_not_reported_as_wrong() {
    let outcome = run(&["--silent-after", "1"]);
    assert_eq!(outcome["wrong"], 0, "{outcome}");
}

async fn start(dir: &Path, fresh: bool, silent_after: Duration) -> Nodes {
    let devices = Devices { active: 1, silent_after };
    Nodes::start(dir, &[], fresh, &devices).await.unwrap()
}

#[tokio::test]
async fn silent_device_is_marked_across_restart() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start(dir.path(), true, Duration::from_secs(1)).await;
    assert_eq!(nodes.device(1).unwrap().ask(Report { milli: 7 }).await.unwrap(), 1);
    nodes.stop().await;

    let nodes = start(dir.path(), false, Duration::from_secs(3600)).await;
    let device = nodes.device(1).unwrap();
    // `history` reads the log without activating the device.
    let marked = async {
        while device.history(Seq(1), 9).await.unwrap().last().unwrap().event
            != DeviceEvent::WentSilent
        {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(60), marked).await.unwrap();
    assert!(device.ask(Look).await.unwrap().silent);

    // A report clears the mark, and the next reminder is an hour away.
    assert_eq!(device.ask(Report { milli: 8 }).await.unwrap(), 2);
    let now = device.ask(Look).await.unwrap();
    assert_eq!((now.last, now.count, now.silent), (Some(8), 2, false));
    nodes.stop().await;
}

#[test]
fn stored_encoding_is_stable() {
    golden::<DeviceEvent>(&[
        (&[DeviceEvent::Reported { milli: 300 }], "reported", 1, "d804"),
        (&[DeviceEvent::WentSilent], "went-silent", 1, ""),
    ]);
    // This command is stored with its reminder.
    golden_command(&[(&Overdue, 1, "")]);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn killed_cluster_serves_all_devices() {
        let outcome = run(&["--nodes", "3"]);
        assert_eq!(outcome["wrong"], 0, "{outcome}");
    }
}
