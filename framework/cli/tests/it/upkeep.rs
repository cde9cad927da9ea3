//! The rotated audit log, and the application's warnings.

use crate::prelude::*;

#[tokio::test(flavor = "multi_thread")]
async fn audit_commands_read_the_rotated_files() {
    let served = standalone(&[("admin.audit_bytes", "16 KiB"), ("admin.max_page", "4")]).await;
    for _ in 0..10 {
        served.run(&format!("scrub start --reason {}", "x".repeat(900))).await.exits(0);
    }
    let verdict = served.run("audit verify --json").await.exits(0).json();
    let commands = ["audit verify", "audit verify data", "audit verify data/admin-audit.jsonl"];
    for command in commands {
        assert_eq!(served.run(&format!("{command} --json")).await.exits(0).json(), verdict);
    }
    served.run("audit list data").await.exits(0).says("remove-old-entries");

    let files = fs::read_dir(served.data()).unwrap().map(|file| file.unwrap().path());
    let oldest = files.filter(|path| path.to_str().unwrap().contains(".jsonl.")).min().unwrap();
    served.run(&format!("audit list {}", oldest.display())).await.exits(0).says("scrub");
    fs::remove_file(oldest).unwrap();
    for command in commands {
        served.run(command).await.exits(7).says("entries were removed");
    }
    served.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_reports_a_warning_that_is_not_a_problem_of_the_cluster() {
    let served = standalone(&[]).await;
    served.run("doctor").await.says("ok       application");
    served.admin.add_warning("a door is open");
    served.run("doctor").await.exits(7).says("warning  application: node 1: a door is open");
    assert!(!served.run("status --json").await.exits(0).stdout.contains("a door is open"));
    served.run("ready").await.exits(0);
    served.kill().await;
}
