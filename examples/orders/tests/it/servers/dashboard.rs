//! The dashboard in headless Chromium, driven through WebDriver.
//!
//! Set `DASHBOARD_SCREENSHOTS` to a directory to save a screenshot of each page.

use std::os::unix::fs::MetadataExt;

use base64::{Engine, prelude::BASE64_STANDARD};
use duractor::config::Loader;
use duractor_admin::Admin;

use super::{Cluster, PATIENCE, TOKEN, billing, request, until};
use crate::prelude::*;

const MARKUP: &str = "<img src=x onerror=window.injected=1>";

/// A browser session. Dropping it kills the driver and the browser.
pub(super) struct Browser {
    driver: Child,
    session: String,
    _profile: TempDir,
}

impl Drop for Browser {
    fn drop(&mut self) {
        let group = format!("-{}", self.driver.id().unwrap());
        let _ = std::process::Command::new("kill").args(["-KILL", "--", &group]).status();
    }
}

impl Browser {
    pub(super) async fn start() -> Self {
        let profile = tempfile::tempdir().unwrap();
        let mut driver = Command::new("chromedriver")
            .arg("--port=0")
            .env("TMPDIR", profile.path())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .expect("chromedriver must be on PATH");
        let mut lines = BufReader::new(driver.stdout.as_mut().unwrap()).lines();
        let address = loop {
            let line = timeout(PATIENCE, lines.next_line()).await.unwrap().unwrap().unwrap();
            if let Some((_, port)) = line.split_once("successfully on port ") {
                break format!("127.0.0.1:{}", port.trim_end_matches('.'));
            }
        };
        let is_root = profile.path().metadata().unwrap().uid() == 0;
        let flags = "--headless --disable-gpu --disable-quic --no-first-run --disable-sync \
                     --disable-background-networking --disable-component-update --hide-scrollbars";
        let mut args: Vec<_> = flags.split_whitespace().collect();
        args.extend([
            "--window-size=1360,960",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*",
        ]);
        args.extend(is_root.then_some("--no-sandbox"));
        let options = json!({ "goog:chromeOptions": { "args": args }, "goog:loggingPrefs": { "browser": "SEVERE" } });
        let body = json!({ "capabilities": { "alwaysMatch": options } });
        let mut browser =
            Self { driver, session: format!("http://{address}/session"), _profile: profile };
        let (_, created) = request(Method::POST, &browser.session, &body).await.unwrap();
        let id = created["value"]["sessionId"].as_str().unwrap_or_else(|| panic!("{created}"));
        browser.session += &format!("/{id}");
        browser
    }

    pub(super) async fn command(&self, path: &str, body: Value) -> Value {
        let method = if body.is_null() { Method::GET } else { Method::POST };
        let (status, reply) =
            request(method, &format!("{}/{path}", self.session), &body).await.unwrap();
        assert_eq!(status, 200, "{path}: {reply}");
        reply["value"].clone()
    }

    pub(super) async fn evaluate(&self, expression: &str) -> Value {
        let script = json!({ "script": format!("return {expression}"), "args": [] });
        self.command("execute/sync", script).await
    }

    pub(super) async fn until(&self, condition: &str) {
        until(condition, async || self.evaluate(condition).await == true).await;
    }

    pub(super) async fn shows(&self, text: &str) {
        self.until(&format!("document.body.innerText.includes({})", json!(text))).await;
    }

    /// Clicks an element, or types into it, once it exists.
    pub(super) async fn touch(&self, selector: &str, keys: Option<&str>) {
        self.until(&format!("!!document.querySelector({})", json!(selector))).await;
        let found =
            self.command("element", json!({ "using": "css selector", "value": selector })).await;
        let id = found.as_object().unwrap().values().next().unwrap().as_str().unwrap();
        let (action, body) = match keys {
            Some(text) => ("value", json!({ "text": text })),
            None => ("click", json!({})),
        };
        self.command(&format!("element/{id}/{action}"), body).await;
    }

    pub(super) async fn screenshot(&self, name: &str) {
        if let Ok(dir) = std::env::var("DASHBOARD_SCREENSHOTS") {
            let image = self.command("screenshot", Value::Null).await;
            let image = BASE64_STANDARD.decode(image.as_str().unwrap()).unwrap();
            std::fs::write(format!("{dir}/{name}.png"), image).unwrap();
        }
    }
}

#[tokio::test]
#[ignore = "needs chromium and chromedriver; .ci/servers installs them"]
async fn operator_watches_inspects_and_drains() {
    let users = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&users, "[[user]]\nname = 'reader'\nrole = 'viewer'\ntoken = 'viewer-token'")
        .unwrap();
    let variables = [("DURACTOR_ADMIN_USERS_FILE", users.path().to_str().unwrap())];
    // This payment service responds to every request with 404.
    let (_server, payments) = serve(Router::new()).await;
    let arguments = [&*format!("--payments=http://{payments}/")];
    let (mut cluster, browser) =
        tokio::join!(Cluster::start_with(3, &variables, &arguments), Browser::start());
    let (service, admin) = (cluster.service[0], cluster.admin[0]);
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

    // The Enter key is U+E007.
    browser.command("url", json!({ "url": format!("http://{admin}/") })).await;
    browser.touch("[name=token]", Some("wrong\u{e007}")).await;
    browser.shows("the bearer token is not valid").await;
    browser.screenshot("sign-in").await;
    browser.evaluate("document.querySelector('[name=token]').value = ''").await;
    browser.touch("[name=token]", Some(&format!("{TOKEN}\u{e007}"))).await;
    browser.shows("3 / 3").await;
    let is_charted = "state.points.filter((it) => it.commands > 0 && it.p99 > 0).length > 1 \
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
    browser.touch("dialog input", Some(&format!("{MARKUP}\u{e007}"))).await;
    browser.until(&format!("{leads} == 0 && !document.querySelector('dialog').open")).await;
    browser.until("document.querySelector('[data-node=\"2\"] button').innerText == 'Resume'").await;
    browser.until("document.querySelectorAll('.feed li').length > 0").await;
    browser.screenshot("shards").await;
    browser.touch("[data-node='2'] button", None).await;
    browser.touch("dialog input", Some("done\u{e007}")).await;
    browser.until(&format!("{leads} > 0")).await;

    browser.touch("nav [href='#projections']", None).await;
    for (button, next) in [("Pause", "Resume"), ("Resume", "Pause")] {
        let shows = |label| format!("document.querySelector('td button')?.innerText == '{label}'");
        browser.until(&shows(button)).await;
        browser.touch("td button", None).await;
        browser.touch("dialog input", Some("test\u{e007}")).await;
        browser.until(&format!("{} && !document.querySelector('dialog').open", shows(next))).await;
    }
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
    let stuck = post("/orders", json!({ "customer": "ada", "lines": [line] })).await;
    let stuck = format!("/orders/{}", stuck["id"].as_str().unwrap());
    post(&format!("{stuck}/charge"), json!({ "card": "valid", "amount_cents": 5 })).await;
    until("the call has failed", async || {
        let calls = cluster.ask_admin(Method::GET, "/api/v1/calls").await;
        calls.is_some_and(|(_, calls)| calls["calls"][0]["last_error"].is_string())
    })
    .await;
    browser.evaluate("location.hash = '#problems?calls='").await;
    browser.shows("the payment service responded with 404").await;
    for (button, message) in [("Retry", "is due now"), ("Fail", "will fail")] {
        browser.touch(&format!("button[title^='{button} call']"), None).await;
        browser.touch("dialog input", Some("test\u{e007}")).await;
        browser.shows(message).await;
    }
    until("the order is cancelled", async || {
        let order = request(Method::GET, &format!("http://{service}{stuck}"), &Value::Null).await;
        order.is_some_and(|(_, order)| order["status"] == "cancelled")
    })
    .await;

    let background = "getComputedStyle(document.body).backgroundColor";
    let light = browser.evaluate(background).await;
    browser.touch("nav footer button", None).await;
    assert_ne!(browser.evaluate(background).await, light);
    browser.touch("nav [href='#problems']", None).await;
    cluster.processes[2].kill().await.unwrap();
    browser.shows("node 3.1: unreachable").await;
    browser.screenshot("problems").await;

    // A viewer, with the token in the address, sees no payloads and can change nothing.
    browser
        .command("url", json!({ "url": format!("http://{admin}/dashboard#token=viewer-token") }))
        .await;
    browser.shows("reader").await;
    assert_eq!(browser.evaluate("location.hash").await, "");
    browser.touch("nav [href='#shards']", None).await;
    browser.until("document.querySelectorAll('.node button:disabled').length == 3").await;
    browser.until("state.status.shards.every((it) => it.leader != null && it.leader != 3)").await;
    browser.screenshot("node-down").await;
    browser.evaluate(&open_order).await;
    browser.shows("needs the payloads permission").await;
    assert_eq!(browser.evaluate("document.body.innerText.includes('customer')").await, false);

    check_workflows(&browser, users.path()).await;

    // Only the 401 responses above may have been logged.
    let log = browser.command("se/log", json!({ "type": "browser" })).await;
    let errors = log.as_array().unwrap().iter().filter(|entry| entry["source"] != "network");
    assert_eq!(errors.collect::<Vec<_>>(), Vec::<&Value>::new());
}

/// Visits the runs of a node in this process, because the service has no workflow.
async fn check_workflows(browser: &Browser, users: &Path) {
    let dir = tempfile::tempdir().unwrap();
    let config = Loader::new()
        .set("node.data_dir", dir.path().display().to_string())
        .set("admin.listen", "127.0.0.1:0")
        .set("admin.token", TOKEN)
        .set("admin.users_file", users.display().to_string());
    let admin = Admin::new(config.load().unwrap()).unwrap();
    let address = admin.listen().await.unwrap().unwrap();
    let node = billing::register(Node::builder(dir.path())).start().await.unwrap();
    admin.attach(&node);
    billing::bill_and_cancel(&node.entity("ada").unwrap(), MARKUP).await;
    for (token, text) in [
        (TOKEN, format!("the bank of {MARKUP} is busy")),
        ("viewer-token", "needs the payloads permission".to_owned()),
    ] {
        browser.command("url", json!({ "url": "about:blank" })).await;
        browser.command("url", json!({ "url": format!("http://{address}/#token={token}") })).await;
        browser.touch("nav [href='#workflows']", None).await;
        browser.shows("invoice/ada-1").await;
        browser.touch("[aria-label='All kinds'] [value=subscription]", None).await;
        browser.until("document.querySelectorAll('td a').length == 1").await;
        browser.touch("td a", None).await;
        browser.shows(&text).await;
        browser.shows("3 attempts").await;
        let found = "[document.body.innerText.includes('gross'), document.images.length]";
        assert_eq!(browser.evaluate(found).await, json!([token == TOKEN, 0]));
        browser.screenshot(if token == TOKEN { "workflow" } else { "workflow-withheld" }).await;
    }
    node.shutdown().await;
}
