//! Runs the example twice in one directory.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::process::Command;

fn hello(dir: &std::path::Path) -> String {
    let run = Command::new(env!("CARGO_BIN_EXE_hello")).arg(dir).output().unwrap();
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    String::from_utf8(run.stdout).unwrap()
}

#[test]
fn second_run_recovers_state_of_first() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(hello(dir.path()), "it was 0, and now it is 1\n");
    assert_eq!(hello(dir.path()), "it was 1, and now it is 2\n");
}
