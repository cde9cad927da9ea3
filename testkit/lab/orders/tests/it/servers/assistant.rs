//! The page of the example `assistant` in a browser, on three real processes.

use futures_util::future::select_all;

use super::{PATIENCE, dashboard::Browser};
use crate::prelude::*;

/// Records every text that the page shows as the live answer.
const RECORD: &str = "(window.seen = [], new MutationObserver(() => seen.push(live.textContent))\
    .observe(live, { subtree: true, childList: true }), true)";

#[tokio::test]
#[ignore = "needs chromium and chromedriver; .ci/servers installs them"]
async fn answer_starts_over_when_its_node_is_killed() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), free_addresses(6).unwrap());
    let start = |at: usize| {
        let mut command =
            Command::new(Path::new(env!("CARGO_BIN_EXE_orders")).with_file_name("assistant"));
        command
            .env("LISTEN", addresses[3 + at].to_string())
            .arg("--node-data-dir")
            .arg(dir.path().join(at.to_string()));
        command
            .args([format!("--node-number={}", at + 1), format!("--net-listen={}", addresses[at])]);
        command.args([format!(
            "--discovery-seeds={},{},{}",
            addresses[0], addresses[1], addresses[2]
        )]);
        // The founders wait for each other, so every shard has three replicas from the start.
        command.args(["--net-insecure=true", "--cluster-bootstrap-expect=3"]);
        let child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn();
        child.expect("`cargo test --workspace` builds the example")
    };
    let mut nodes = [0, 1, 2].map(start);
    let mut outputs = nodes.each_mut().map(|it| BufReader::new(it.stdout.take().unwrap()).lines());
    for output in &mut outputs {
        timeout(PATIENCE, output.next_line()).await.unwrap().unwrap().unwrap();
    }
    let browser = Browser::start().await;
    let open = async |at: usize| {
        browser.command("url", json!({ "url": format!("http://{}/", addresses[3 + at]) })).await;
    };

    open(0).await;
    browser.touch("input", Some("Free?\u{e007}")).await;
    browser.shows("NoCredit").await;
    browser.touch("#credit", None).await;
    browser.shows("20 cents left").await;
    let question = format!("<b>{}", Vec::from_iter((1..=60).map(|it| it.to_string())).join(" "));
    browser.touch("input", Some(&format!("{question}\u{e007}"))).await;
    browser.shows("15 cents left").await;
    let answering = select_all(outputs.iter_mut().map(|it| Box::pin(it.next_line())));
    let owner = timeout(PATIENCE, answering).await.unwrap().1;

    // This page joins late, on a node that survives.
    open((owner + 1) % 3).await;
    browser.until("live.textContent.startsWith('You have asked: <b>1 2 3')").await;
    browser.screenshot("assistant").await;
    browser.evaluate(RECORD).await;
    nodes[owner].kill().await.unwrap();
    browser.until("!!document.querySelector('.Answer') && !live.textContent").await;

    let answer = format!("You have asked: {question} ");
    assert_eq!(browser.evaluate("stored.textContent").await, format!("{question}{answer}"));
    let seen: Vec<String> = serde_json::from_value(browser.evaluate("seen").await).unwrap();
    assert!(seen.iter().all(|text| answer.starts_with(text)), "{seen:?}");
    let starts_over = |[before, after]: &[String; 2]| before.is_empty() && !after.is_empty();
    assert!(seen.array_windows().any(starts_over), "{seen:?}");
    browser.touch("#credit", None).await;
    browser.shows("35 cents left").await;
}
