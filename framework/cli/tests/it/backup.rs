//! Backing up, verifying and restoring through the command line.

use crate::prelude::*;

#[tokio::test(flavor = "multi_thread")]
async fn backup_is_taken_verified_and_restored() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("file://{}/my%20backups", dir.path().display());
    run(dir.path(), &format!("backup init {url}")).await.exits(0);
    assert!(dir.path().join("my backups/head").exists());
    let served = standalone(&[("backup.url", &url)]).await;
    served.note("a", "first").await;
    let full = served.run("backup create --json").await.exits(0).json();
    let name = full["name"].as_str().unwrap();
    served.note("a", "second").await;
    served.run("backup status").await.exits(0).says("archiving");
    served.run("backup list").await.exits(0).says(name);
    served.run("metrics").await.says("duractor_backup_problems 0");
    served.node.shutdown().await;

    let offline = async |command: &str| run(dir.path(), &format!("{command} --from {url}")).await;
    offline("backup list").await.exits(0).says(name);
    offline("backup verify --deep").await.exits(0).says("intact");
    offline("restore --data-dir no --time 2001-01-01T00:00:00+02:00").await.exits(5).says("range");
    offline("restore --data-dir no --backup other").await.exits(5).says(name);
    offline("restore --data-dir .").await.exits(5);
    offline("restore --database").await.exits(2).says("sets journal.url");
    offline("restore --database --data-dir no").await.exits(2);
    assert!(!dir.path().join("no").exists());

    for (options, notes) in [(format!("--backup {name}"), 1), (String::new(), 2)] {
        let restored = tempfile::tempdir().unwrap();
        let config = config(&restored, &[]);
        let data = config.node.data_dir.clone();
        let command = format!("restore --data-dir {} {options}", data.display());
        let ran = offline(command.trim()).await.exits(0);
        ran.says("paused until `duractor work resume`");
        let served = Served::start(restored, config, Node::builder(data)).await;
        assert!(served.node.is_work_paused());
        assert_eq!(served.note("a", "third").await, notes + 1);
        served.node.shutdown().await;
    }

    offline("backup erase notes b --yes").await.exits(0).says("notes/b is erased");
    offline("backup erase --all-erased --yes").await.exits(0).says("all backups there: 1");
    offline("backup erase notes --yes").await.exits(2);
    offline("backup verify").await.exits(0);
    fs::write(dir.path().join("my backups/head"), "").unwrap();
    offline("backup verify").await.exits(7).says("object head is damaged");
    offline("restore --data-dir no").await.exits(7).says("object head is damaged");
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_location_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let urls = ["a", "b", "c"].map(|name| format!("file://{}/{name}", dir.path().display()));
    let list = urls.join(",");
    run(dir.path(), &format!("backup init {list}")).await.exits(0);
    fs::remove_dir_all(dir.path().join("b")).unwrap();
    let served = standalone(&[("backup.url", &list)]).await;
    served.note("a", "first").await;
    served.run("backup create").await.exits(0);
    let lost = format!("{} is lost", urls[1]);
    until_says(&lost, async || served.run("backup status").await).await;
    served.run("backup status").await.exits(7).says("can still fail without a loss: 1");
    served.run("doctor").await.says(&lost).says("1 more location can fail");
    served.node.shutdown().await;

    let verified = run(dir.path(), &format!("backup verify --deep --from {list}")).await.exits(7);
    verified.says(&lost).says("can still be restored").says("without a loss: 1");
}
