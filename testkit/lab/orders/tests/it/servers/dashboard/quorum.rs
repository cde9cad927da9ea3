//! A cluster that loses one node after another.

use super::Browser;
use crate::prelude::*;

#[tokio::test]
#[ignore = "needs chromium and chromedriver; .ci/servers installs them"]
async fn nothing_unknown_is_shown_as_known() {
    let (cluster, browser) = tokio::join!(started(members(3, &[])), Browser::start());
    let deposit = format!("http://{}/accounts/ada/deposit", cluster[0].service);
    assert_eq!(request(Method::POST, &deposit, &json!({ "cents": 7 })).await.unwrap().0, 200);
    browser.sign_in(cluster[0].admin, TOKEN).await;

    browser.visit("shards").await;
    browser.press("[data-node='2'] button", "Drain").await;
    browser.confirm("test").await;
    browser.lists("[data-node='2'] .pill", &["drained, safe to stop"]).await;
    cluster[2].kill().await.unwrap();
    browser.lists("[data-node='2'] .pill", &["drained, not safe to stop"]).await;
    browser.shows("would have no quorum").await;
    browser.screenshot("drained").await;

    browser.shows("node 3 is down").await;
    browser.command("refresh", json!({})).await;
    browser.shows("node 3 is down").await;

    browser.visit("entities?kind=account&key=ada").await;
    browser.press("main button", "Erase").await;
    browser.confirm("test").await;
    browser.shows("Node 3 is down. Start it").await;

    browser.visit("events?live=true").await;
    browser.lists(".card .pill", &["live"]).await;
    cluster[1].kill().await.unwrap();
    browser.lists(".card .pill", &["interrupted"]).await;
    browser.lists("main > header .pill", &["unavailable"]).await;
    for (page, shown, hidden) in [
        ("entities?kind=account", "This could not be read", "No entities"),
        ("events", "This could not be read", "No events"),
        ("tenants", "Unknown: the list is incomplete", "No tenant"),
        ("projections", "unknown\tunknown\tunknown", "0 ms"),
    ] {
        browser.visit(page).await;
        browser.shows(shown).await;
        browser.lacks(hidden).await;
    }

    // A change that waits for a leader stays visible after its dialog is closed, as does its failure.
    browser.visit("shards").await;
    browser.press("[data-node='1'] button", "Drain").await;
    browser.enter("dialog [name=reason]", "test").await;
    browser.shows("Closing this dialog does not withdraw the request").await;
    browser.press("dialog button", "Close").await;
    browser.shows("Drain node 1: The request continues").await;
    cluster[0].kill().await.unwrap();
    browser.shows("Drain node 1: The change may still take effect").await;

    browser.lists("main > header .pill", &["no connection"]).await;
    browser.shows("Out of date").await;
    browser.shows(&format!("The node at {} cannot be reached", cluster[0].admin)).await;
    browser.screenshot("no-connection").await;
    browser.assert_no_script_errors().await;
}
