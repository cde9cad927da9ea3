//! The URL as a page's state, paging, and the layout.

use duractor::tenant::Tenant;
use orders::account::Deposit;

use super::{Browser, Standalone};
use crate::prelude::*;

#[tokio::test]
#[ignore = "needs chromium and chromedriver; .ci/servers installs them"]
async fn url_decides_what_a_page_shows() {
    let (server, browser) = Standalone::start(|node| node.register(Accounts)).await;
    for key in ["ada", "ada", "ada", "ada ", "ada\u{a0}", "bob"] {
        deposit(&server.node, key).await;
    }
    check_search(&server.node, &browser).await;
    check_entity(&server.node, &browser).await;
    check_audit_pages(&server, &browser).await;
    check_tenant_erasure(&server.node, &browser).await;
    check_layout(&browser).await;
    browser.assert_no_script_errors().await;
    server.node.shutdown().await;
}

async fn deposit(node: &Node, key: &str) {
    node.entity::<Accounts>(key).unwrap().ask(Deposit { cents: 5 }).await.unwrap().unwrap();
}

async fn check_search(node: &Node, browser: &Browser) {
    let key = "document.querySelector('[name=key]').value";
    browser.visit("events").await;
    browser.enter("[name=key]", "bob").await;
    browser.lists("td a", &["account/bob"]).await;
    browser.enter("[name=key]", "ada").await;
    browser.lists("td a", &["account/ada"; 3]).await;
    browser.command("back", json!({})).await;
    browser.lists("td a", &["account/bob"]).await;
    assert_eq!(browser.evaluate(key).await, "bob");

    deposit(node, "bob").await;
    browser.press("button", "Search").await;
    browser.lists("td a", &["account/bob"; 2]).await;

    browser.enter("[name=until]", "24h").await;
    browser.shows("No events match").await;
    browser.enter("[name=until]", "2030-02-30").await;
    browser.shows("is not a time").await;
    browser.lacks("No events").await;
    browser.visit("events?key=bob&since=1h30m").await;
    browser.lists("td a", &["account/bob"; 2]).await;

    browser.touch("nav [href='#events']", None).await;
    browser.shows("account/ada\\u00a0").await;
    browser.lists("td .space", &[" "]).await;
    assert_eq!(browser.evaluate(key).await, "");
}

async fn check_entity(node: &Node, browser: &Browser) {
    browser.visit("entities?kind=account&key=ada").await;
    browser.shows("at revision 3").await;
    browser.enter("[name=seq]", "1").await;
    browser.shows("at revision 1").await;
    browser.shows("\"free_cents\": 5,").await;
    browser.press("a", "Current state").await;
    browser.shows("\"free_cents\": 15,").await;
    deposit(node, "ada").await;
    browser.shows("The entity is now at revision 4").await;
    browser.press(".card a", "Refresh").await;
    browser.shows("\"free_cents\": 20,").await;
}

/// Each change appears once, on one of the pages, and not also as a request.
async fn check_audit_pages(server: &Standalone, browser: &Browser) {
    let url = format!("http://{}/api/v1/entities/account/ada/release", server.address);
    let mut reasons: Vec<_> = (0..55).map(|it| format!("change {it}")).collect();
    for reason in &reasons {
        assert_eq!(request(Method::POST, &url, &json!({ "reason": reason })).await.unwrap().0, 200);
    }
    reasons.reverse();
    browser.visit("audit").await;
    for page in reasons.chunks(25) {
        if page[0] != reasons[0] {
            browser.press("footer .pager a", "Older").await;
        }
        browser.lists("td:nth-child(4)", page).await;
    }
    browser.lists(".pager a", &["Newest", "Newest"]).await;
}

async fn check_tenant_erasure(node: &Node, browser: &Browser) {
    let account = node.tenant(Tenant::new("acme").unwrap()).entity::<Accounts>("eve").unwrap();
    account.ask(Deposit { cents: 5 }).await.unwrap().unwrap();
    browser.visit("tenants").await;
    browser.press("td button", "Erase").await;
    browser.confirm("test").await;
    browser.shows("Erasure of the tenant acme").await;
    browser.shows("Its data is gone from every node").await;
}

/// Sign out can be reached, the page does not scroll sideways, and names stay on one line.
async fn check_layout(browser: &Browser) {
    let fits = "[document.querySelector('nav footer').getBoundingClientRect().bottom <= innerHeight, \
                document.documentElement.scrollWidth <= innerWidth, \
                [...document.querySelectorAll('td a code')].every((it) => it.offsetHeight < 30)]";
    browser.visit("events").await;
    browser.shows("account/bob").await;
    for (width, height) in [(1366, 625), (390, 800)] {
        let params =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        let resize = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": params });
        browser.command("goog/cdp/execute", resize).await;
        browser.until(&format!("innerWidth == {width}")).await;
        assert_eq!(browser.evaluate(fits).await, json!([true, true, true]), "at {width}");
    }
}
