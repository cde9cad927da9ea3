//! The dashboard in a browser.
//!
//! Set `DASHBOARD_SCREENSHOTS` to a directory to save a screenshot of each page.

mod browser;
mod navigation;
mod operator;
mod quorum;
mod sources;
mod states;
mod workflows;

use duractor::{NodeBuilder, config::Loader};
use duractor_admin::Admin;
use tempfile::NamedTempFile;

pub(super) use self::browser::Browser;
use crate::prelude::*;

const MARKUP: &str = "<img src=x onerror=window.injected=1>";

/// Returns a file with one viewer, whose token is `viewer-token`.
fn users_file() -> NamedTempFile {
    let users = NamedTempFile::new().unwrap();
    fs::write(&users, "[[user]]\nname = 'reader'\nrole = 'viewer'\ntoken = 'viewer-token'")
        .unwrap();
    users
}

/// A standalone node in this process, with its admin API.
struct Standalone {
    node: Node,
    address: SocketAddr,
    _admin: Admin,
    _files: (TempDir, NamedTempFile),
}

impl Standalone {
    /// Starts the node, and a browser that is signed in with all rights.
    async fn start(register: impl FnOnce(NodeBuilder) -> NodeBuilder) -> (Self, Browser) {
        let (dir, users) = (tempfile::tempdir().unwrap(), users_file());
        let config = Loader::new()
            .set("node.data_dir", dir.path().display().to_string())
            .set("admin.listen", "127.0.0.1:0")
            .set("admin.token", TOKEN)
            .set("admin.users_file", users.path().display().to_string());
        let admin = Admin::new(config.load().unwrap()).unwrap();
        let address = admin.listen().await.unwrap().unwrap();
        let (node, browser) =
            tokio::join!(register(Node::builder(dir.path())).start(), Browser::start());
        let node = node.unwrap();
        admin.attach(&node);
        browser.sign_in(address, TOKEN).await;
        (Self { node, address, _admin: admin, _files: (dir, users) }, browser)
    }
}

impl Browser {
    async fn sign_in(&self, admin: SocketAddr, token: &str) {
        self.command("url", json!({ "url": "about:blank" })).await;
        self.command("url", json!({ "url": format!("http://{admin}/#token={token}") })).await;
        self.shows("Sign out").await;
    }

    /// Opens a page, such as `events?key=a`, and waits for its first render.
    async fn visit(&self, page: &str) {
        let script = "addEventListener('hashchange', () => arguments[1](), { once: true }); \
                      location.hash = arguments[0]";
        self.command("execute/async", json!({ "script": script, "args": [page] })).await;
    }

    /// Gives the open dialog a reason, and waits until its change has succeeded.
    async fn confirm(&self, reason: &str) {
        self.enter("dialog [name=reason]", reason).await;
        self.until("!document.querySelector('dialog')").await;
    }
}
