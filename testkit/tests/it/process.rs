//! The supervision of a child process.

use duractor_testkit::__private::process::{PATIENCE, Process};
use tokio::process::Command;

fn shell(script: &str) -> Process {
    Process::watch(Command::new("sh").args(["-c", script]).process_group(0)).unwrap()
}

#[tokio::test]
async fn output_and_failure_are_reported() {
    let process = shell("echo port 7; echo trouble >&2; printf partial; exit 3");
    assert_eq!(process.output.next("port ").await.unwrap(), "7");
    assert!(process.output.next("port ").await.is_err());
    assert!(process.succeeded(PATIENCE).await.is_err());
    assert_eq!(process.fell().await.unwrap().unwrap().code(), Some(3));
    assert_eq!(process.output.all().await + &process.log.all().await, "port 7\npartialtrouble\n");
    assert!(process.freeze().is_err(), "its id may belong to another process now");
}

#[tokio::test]
async fn dropping_a_group_leader_kills_its_children() {
    let mut leader = shell("sleep 600 & echo started; wait");
    leader.output.next("started").await.unwrap();
    // The stream ends only once the child has exited too.
    let output = std::mem::take(&mut leader.output);
    drop(leader);
    tokio::time::timeout(PATIENCE, output.all()).await.unwrap();
}
