//! An operator's and a viewer's visit to every page of a working cluster.

use super::{Browser, MARKUP, users_file};
use crate::prelude::*;

#[tokio::test]
#[ignore = "needs chromium and chromedriver; .ci/servers installs them"]
async fn operator_watches_inspects_and_drains() {
    let users = users_file();
    let variables = [("DURACTOR_ADMIN_USERS_FILE", users.path().to_str().unwrap())];
    // This payment service responds to every request with 404.
    let (_server, payments) = serve(Router::new()).await;
    let mut cluster = members(3, &variables);
    cluster.set(&[], &[&format!("--payments=http://{payments}/")]);
    let (cluster, browser) = tokio::join!(started(cluster), Browser::start());
    let (service, admin) = (cluster[0].service, cluster[0].admin);
    let post = async |path: &str, body: Value| {
        let (status, reply) =
            request(Method::POST, &format!("http://{service}{path}"), &body).await.unwrap();
        assert!(status.is_success(), "{reply}");
        reply
    };
    let order = post("/orders", json!({ "customer": MARKUP })).await;
    let key: String =
        format!("{MARKUP}\u{202e}/..").bytes().map(|byte| format!("%{byte:02X}")).collect();
    post(&format!("/accounts/{key}/deposit"), json!({ "cents": 7 })).await;

    browser.command("url", json!({ "url": format!("http://{admin}/") })).await;
    browser.enter("[name=token]", "wrong").await;
    browser.shows("the bearer token is not valid").await;
    browser.enter("[name=token]", &format!("\u{201c}{TOKEN}\u{201d}")).await;
    browser.shows("such as a curly quote").await;
    browser.screenshot("sign-in").await;
    browser.enter("[name=token]", TOKEN).await;
    browser.shows("3 / 3").await;
    let is_charted = "cluster().value.points.filter((it) => it.commands > 0 && it.p99 > 0).length > 1 \
                      && document.querySelectorAll('path.line').length == 4";
    until("the charts show the load", async || {
        post("/accounts/load/deposit", json!({ "cents": 1 })).await;
        browser.evaluate(is_charted).await == true
    })
    .await;
    browser.screenshot("overview").await;

    browser.touch("nav [href='#top']", None).await;
    until("the top page has the account", async || {
        post(&format!("/accounts/{key}-top/deposit"), json!({ "cents": 1 })).await;
        browser.evaluate("document.body.innerText.includes('account/<img')").await == true
    })
    .await;
    browser.shows("account deposit").await;
    browser.screenshot("top").await;
    browser.touch("nav [href='#machines']", None).await;
    browser.shows("snapshots.redb").await;
    browser.until("/^3\\t\\d+%/m.test(document.body.innerText)").await;
    browser.screenshot("machines").await;

    let leads = "document.querySelectorAll('[data-node=\"2\"] .chip.leader').length";
    browser.touch("nav [href='#shards']", None).await;
    browser.until(&format!("{leads} > 0")).await;
    browser.touch("[data-node='2'] button", None).await;
    browser.confirm(MARKUP).await;
    browser.until(&format!("{leads} == 0")).await;
    browser.until("document.querySelector('[data-node=\"2\"] button').innerText == 'Resume'").await;
    browser.until("document.querySelectorAll('.feed li').length > 0").await;
    browser.screenshot("shards").await;
    browser.touch("[data-node='2'] button", None).await;
    browser.confirm("done").await;
    browser.until(&format!("{leads} > 0")).await;

    browser.touch("nav [href='#projections']", None).await;
    browser.press("td button", "Pause").await;
    browser.confirm("test").await;
    browser.press("td button", "Resume").await;
    browser.confirm("test").await;
    browser.lists("td button", &["Pause", "Reset"]).await;
    browser.screenshot("projections").await;

    browser.touch("nav [href='#sources']", None).await;
    browser.shows("This node has no sources").await;

    browser.touch("nav [href='#audit']", None).await;
    browser.shows("POST /api/v1/cluster/nodes/2/resume").await;
    browser.shows(MARKUP).await;
    browser.screenshot("audit").await;

    browser.evaluate("location.hash = '#entities?kind=account'").await;
    browser.touch(".keys a[title^='<img'][title$='..']", None).await;
    browser.shows(&format!("account/{MARKUP}\\u202e/..")).await;
    browser.shows("\"cents\": 7").await;
    let open_order = format!("location.hash = '#entities?kind=order&key=' + {}", order["id"]);
    browser.evaluate(&open_order).await;
    browser.shows(&format!("\"customer\": \"{MARKUP}\"")).await;
    browser.screenshot("entities").await;
    assert_eq!(
        browser.evaluate("[window.injected, document.images.length]").await,
        json!([null, 0])
    );

    let line = json!({ "sku": "tea", "quantity": 1, "unit_cents": 5 });
    let mut stuck = Vec::new();
    for _ in 0..2 {
        let order = post("/orders", json!({ "customer": "ada", "lines": [line] })).await;
        let id = order["id"].as_str().unwrap().to_owned();
        post(&format!("/orders/{id}/charge"), json!({ "card": "valid", "amount_cents": 5 })).await;
        stuck.push(id);
    }

    // The entity's page has its failing call, and can force its erasure.
    browser.visit(&format!("entities?kind=order&key={}", stuck[0])).await;
    browser.shows("the payment service responded with 404").await;
    browser.shows("#1 · v").await;
    browser.lacks("duractor.call").await;
    browser.touch("[name=internal]", None).await;
    browser.shows("duractor.call").await;
    browser.screenshot("entity-call").await;
    browser.press("main button", "Erase").await;
    browser.touch("dialog [name=force]", None).await;
    browser.confirm("test").await;
    browser.shows(&format!("order/{} is erased", stuck[0])).await;
    browser.lists("td .pill", &["complete"]).await;

    // A call leaves the result of a scan when it ends, also if that happens elsewhere.
    browser.visit("problems?calls=").await;
    browser.shows("the payment service responded with 404").await;
    browser.press("td button", "Retry").await;
    browser.confirm("test").await;
    browser.shows("is due now").await;
    browser.press("td button", "Fail").await;
    browser.shows(&format!("from order/{}", stuck[1])).await;
    browser.screenshot("fail-call").await;
    browser.press("dialog button", "Cancel").await;
    let calls = cluster[0].get("/api/v1/calls").await;
    let fail = format!("http://{admin}/api/v1/entities/order/{}/calls/fail", stuck[1]);
    let call = json!({ "number": calls["calls"][0]["number"] });
    assert_eq!(request(Method::POST, &fail, &call).await.unwrap().0, 200);
    browser.shows("All that this scan found have ended").await;

    let background = "getComputedStyle(document.body).backgroundColor";
    let light = browser.evaluate(background).await;
    browser.touch("nav footer button", None).await;
    assert_ne!(browser.evaluate(background).await, light);
    browser.touch("nav [href='#problems']", None).await;
    cluster[2].kill().await.unwrap();
    browser.shows("unreachable").await;
    browser.screenshot("problems").await;

    // A viewer, with the token in the address, sees no payloads and can change nothing.
    browser
        .command("url", json!({ "url": format!("http://{admin}/dashboard#token=viewer-token") }))
        .await;
    browser.shows("reader").await;
    assert_eq!(browser.evaluate("location.hash").await, "");
    browser.touch("nav [href='#shards']", None).await;
    browser.until("document.querySelectorAll('.node button:disabled').length == 3").await;
    browser.until("document.querySelectorAll('.node:not(.down) .leader').length == 6").await;
    browser.screenshot("node-down").await;
    browser.evaluate(&open_order).await;
    browser.shows("needs the payloads permission").await;
    browser.shows("#1 · v").await;
    browser.lacks("customer").await;
    browser.assert_no_script_errors().await;
}
