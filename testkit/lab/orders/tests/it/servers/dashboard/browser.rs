//! Headless Chromium, driven through WebDriver.

use std::os::unix::fs::MetadataExt;

use base64::{Engine, prelude::BASE64_STANDARD};

use crate::prelude::*;

/// A browser session. Dropping it kills the driver and the browser.
pub(crate) struct Browser {
    _driver: Process,
    session: String,
    _profile: TempDir,
}

impl Browser {
    pub(crate) async fn start() -> Self {
        let profile = tempfile::tempdir().unwrap();
        let mut driver = Command::new("chromedriver");
        driver.arg("--port=0").env("TMPDIR", profile.path()).process_group(0);
        let driver = Process::watch(&mut driver).unwrap();
        let port = driver.output.next("successfully on port ").await.unwrap();
        let address = format!("127.0.0.1:{}", port.trim_end_matches('.'));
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
        let mut browser = Self {
            _driver: driver,
            session: format!("http://{address}/session"),
            _profile: profile,
        };
        let (_, created) = request(Method::POST, &browser.session, &body).await.unwrap();
        let id = created["value"]["sessionId"].as_str().unwrap_or_else(|| panic!("{created}"));
        browser.session += &format!("/{id}");
        browser
    }

    pub(crate) async fn command(&self, path: &str, body: Value) -> Value {
        let method = if body.is_null() { Method::GET } else { Method::POST };
        let (status, reply) =
            request(method, &format!("{}/{path}", self.session), &body).await.unwrap();
        assert_eq!(status, 200, "{path}: {reply}");
        reply["value"].clone()
    }

    pub(crate) async fn evaluate(&self, expression: &str) -> Value {
        let script = json!({ "script": format!("return {expression}"), "args": [] });
        self.command("execute/sync", script).await
    }

    pub(crate) async fn until(&self, condition: &str) {
        until(condition, async || self.evaluate(condition).await == true).await;
    }

    pub(crate) async fn shows(&self, text: &str) {
        self.until(&format!("document.body.innerText.includes({})", json!(text))).await;
    }

    /// Clicks an element, or types into it, once it exists.
    pub(crate) async fn touch(&self, selector: &str, keys: Option<&str>) {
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

    /// Replaces the text of a field, and presses Enter, which is U+E007.
    pub(crate) async fn enter(&self, selector: &str, text: &str) {
        let field = format!("document.querySelector({})", json!(selector));
        self.until(&format!("{field} != null && ({field}.value = '') == ''")).await;
        self.touch(selector, Some(&format!("{text}\u{e007}"))).await;
    }

    /// Clicks the first element that has exactly this text, once there is one.
    pub(crate) async fn press(&self, selector: &str, text: &str) {
        let all = format!("[...document.querySelectorAll({})]", json!(selector));
        let is_it = format!("it.textContent == {}", json!(text));
        self.until(&format!("{all}.some((it) => {is_it} && (it.click(), true))")).await;
    }

    /// Waits until the matching elements have exactly these texts.
    pub(crate) async fn lists(&self, selector: &str, texts: &[impl AsRef<str>]) {
        let all = format!("[...document.querySelectorAll({})]", json!(selector));
        let texts = json!(texts.iter().map(AsRef::as_ref).collect::<Vec<_>>());
        let began = Instant::now();
        until(selector, async || {
            let found = self.evaluate(&format!("{all}.map((it) => it.textContent)")).await;
            assert!(began.elapsed() < PATIENCE / 2, "{selector} has {found}, not {texts}");
            found == texts
        })
        .await;
    }

    /// Asserts that the page does not show a text.
    pub(crate) async fn lacks(&self, text: &str) {
        let page = self.evaluate("document.body.innerText").await;
        assert!(!page.as_str().unwrap().contains(text), "{text:?} is in {page}");
    }

    /// Asserts that no script has failed. Requests may have.
    pub(crate) async fn assert_no_script_errors(&self) {
        let log = self.command("se/log", json!({ "type": "browser" })).await;
        let errors = log.as_array().unwrap().iter().filter(|entry| entry["source"] != "network");
        assert_eq!(errors.collect::<Vec<_>>(), Vec::<&Value>::new());
    }

    pub(crate) async fn screenshot(&self, name: &str) {
        if let Ok(dir) = std::env::var("DASHBOARD_SCREENSHOTS") {
            let image = self.command("screenshot", Value::Null).await;
            let image = BASE64_STANDARD.decode(image.as_str().unwrap()).unwrap();
            std::fs::write(format!("{dir}/{name}.png"), image).unwrap();
        }
    }
}
