//! The page of the example `assistant` in a browser, on three real processes.

use futures_util::future::select_all;

use super::dashboard::Browser;
use crate::prelude::*;

/// Records every text that the page shows as the live answer.
const RECORD: &str = "(window.seen = [], new MutationObserver(() => seen.push(live.textContent))\
    .observe(live, { subtree: true, childList: true }), true)";

#[tokio::test]
#[ignore = "needs chromium and chromedriver; .ci/servers installs them"]
async fn answer_starts_over_when_its_node_is_killed() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), free_addresses(6).unwrap());
    let start = |at: usize| {
        let mut command = sibling("assistant");
        command.env("LISTEN", addresses[3 + at].to_string()).args([
            format!("--node-data-dir={}/{at}", dir.path().display()),
            format!("--node-number={}", at + 1),
            format!("--net-listen={}", addresses[at]),
            format!("--discovery-seeds={},{},{}", addresses[0], addresses[1], addresses[2]),
        ]);
        // The founders wait for each other, so every shard has three replicas from the start.
        Process::watch(command.args(["--net-insecure=true", "--cluster-bootstrap-expect=3"]))
            .unwrap()
    };
    let nodes = [0, 1, 2].map(start);
    for node in &nodes {
        node.output.next("").await.unwrap();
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
    let (answering, owner, _) =
        select_all(nodes.iter().map(|it| Box::pin(it.output.next("")))).await;
    answering.unwrap();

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
