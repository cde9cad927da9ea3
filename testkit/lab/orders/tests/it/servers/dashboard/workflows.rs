//! The runs of workflows.

use duractor::workflow::{Run, Start};

use super::{MARKUP, Standalone};
use crate::{prelude::*, servers::billing};

#[tokio::test]
#[ignore = "needs chromium and chromedriver; .ci/servers installs them"]
async fn runs_are_listed_shown_and_repaired() {
    let (server, browser) = Standalone::start(billing::register).await;
    billing::bill_and_cancel(&server.node.entity("ada").unwrap(), MARKUP).await;
    let broken = server.node.entity::<Run<billing::Invoice>>("empty").unwrap();
    broken.ask(Start(billing::Invoice { net: 0 })).await.unwrap();

    browser.visit("workflows?kind=invoice&key=empty").await;
    browser.lists(".card button", &["Release", "Restart", "Terminate"]).await;
    browser.screenshot("workflow-quarantined").await;
    browser.press(".card button", "Terminate").await;
    browser.lists("dialog h1", &["Terminate invoice/empty"]).await;
    browser.confirm("test").await;
    browser.lists(".card > header .pill", &["terminated"]).await;

    for (token, text) in [
        (TOKEN, format!("the bank of {MARKUP} is busy")),
        ("viewer-token", "needs the payloads permission".to_owned()),
    ] {
        browser.sign_in(server.address, token).await;
        browser.touch("nav [href='#workflows']", None).await;
        browser.shows("invoice/ada-1").await;
        browser.screenshot("workflows").await;
        browser.touch("[name=kind] [value=subscription]", None).await;
        browser.lists("td a", &["subscription/ada"]).await;
        browser.command("back", json!({})).await;
        browser.shows("invoice/ada-1").await;
        assert_eq!(browser.evaluate("document.querySelector('[name=kind]').value").await, "");
        browser.press("td a", "subscription/ada").await;
        browser.shows(&text).await;
        browser.shows("3 attempts").await;
        let found = "[document.body.innerText.includes('gross'), document.images.length]";
        assert_eq!(browser.evaluate(found).await, json!([token == TOKEN, 0]));
        browser.screenshot(if token == TOKEN { "workflow" } else { "workflow-withheld" }).await;
    }
    browser.assert_no_script_errors().await;
    server.node.shutdown().await;
}
