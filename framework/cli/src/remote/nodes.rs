//! What each node reports about itself: configuration, versions, log filter, scrub and probes.

use std::collections::{BTreeMap, BTreeSet};

use clap::Subcommand;
use duractor_admin::api::{
    LogLevelRequest, NodeConfig, NodeLogLevel, NodeScrub, NodeVersions, User,
};
use serde::de::IgnoredAny;
use serde_json::json;

use super::{Remote, Why};
use crate::{
    client::Route,
    failure::{Exit, Result},
    output::{Output, row},
    text::{bytes, list, optional, release, time, yes_no},
};

#[derive(Subcommand)]
pub(crate) enum ScrubCommand {
    /// Show each node's progress and the damage that it found (the default)
    Status,
    /// Start a pass on every node now
    Start(Why),
}

impl Remote<'_> {
    pub(crate) async fn config(&self, changed: bool) -> Result {
        self.show_nodes(Route::api("cluster/config"), |out, all| show_config(out, all, changed))
            .await
    }

    pub(crate) async fn versions(&self) -> Result {
        self.show_nodes(Route::api("cluster/versions"), |out, nodes: &[NodeVersions]| {
            let rows = nodes.iter().map(|it| {
                let duractor = release(&it.duractor, it.commit.as_ref());
                row![it.node, it.application, duractor, optional(it.level), time(it.started_ms)]
            });
            out.table(["NODE", "APPLICATION", "DURACTOR", "LEVEL", "STARTED"], rows, "No nodes.");
        })
        .await
    }

    pub(crate) async fn log_level(
        &self,
        filter: Option<String>,
        node: Option<u32>,
        why: Why,
    ) -> Result {
        let route = Route::api("cluster/log-level");
        let show = |out: &Output, nodes: &[NodeLogLevel]| {
            let fixed = "(set by the application)";
            let rows = nodes.iter().map(|it| row![it.node, it.filter.as_deref().unwrap_or(fixed)]);
            out.table(["NODE", "FILTER"], rows, "No nodes.");
        };
        let Some(filter) = filter else { return self.show_nodes(route, show).await };
        self.change_nodes(route, LogLevelRequest { reason: why.text(), filter, node }, show).await
    }

    pub(crate) async fn scrub(&self, command: Option<ScrubCommand>) -> Result {
        let route = Route::api("cluster/scrub");
        let Some(ScrubCommand::Start(why)) = command else {
            return self.show_nodes(route, show_scrub).await;
        };
        self.change_nodes(route, why.body(), |out, nodes: &[NodeScrub]| {
            let nodes = list(nodes.iter().map(|it| format!("node {}", it.node)));
            out.line(format!("A pass has started on {nodes}. Follow it with `duractor scrub`."));
        })
        .await
    }

    pub(crate) async fn whoami(&self) -> Result {
        self.show(Route::api("whoami"), |out, user: &User| {
            out.fields([
                ("User", user.name.clone()),
                ("Role", user.role.to_string()),
                ("May read payloads", yes_no(user.payloads).to_owned()),
                ("May send commands", yes_no(user.send).to_owned()),
                ("Tenant", user.tenant.as_ref().map_or("(all)", |it| it.as_str()).to_owned()),
            ]);
        })
        .await
    }

    pub(crate) async fn openapi(&self) -> Result {
        let document = self.client.get::<IgnoredAny>(Route::root("openapi.json")).await?;
        self.out.json_text(&document.json);
        Ok(())
    }

    pub(crate) async fn probe(&self, path: &'static str) -> Result {
        match self.client.probe(Route::root(path)).await? {
            (true, text) if text.trim() == "ok" => {
                self.out.result(&json!({ "ok": true }), |_| self.out.line("ok"));
                Ok(())
            }
            (true, _) => Err(Exit::Failed.because("the response does not come from the admin API")),
            (false, why) => Err(Exit::Problems.because(why.trim())),
        }
    }
}

/// Lists a setting once for each of its distinct values.
fn show_config(out: &Output, nodes: &[NodeConfig], only_changed: bool) {
    let mut settings = BTreeMap::<_, (Vec<u32>, BTreeSet<&String>)>::new();
    for node in nodes {
        for it in node.settings.iter().filter(|it| !only_changed || it.origin != "default") {
            let (on, origins) = settings.entry((&it.key, &it.value)).or_default();
            on.push(node.node);
            origins.insert(&it.origin);
        }
    }
    let rows = settings.iter().map(|((key, value), (on, origins))| {
        let on = if on.len() == nodes.len() { "all".to_owned() } else { list(on) };
        row![key, on, value, list(origins)]
    });
    out.table(["KEY", "NODES", "VALUE", "ORIGIN"], rows, "All settings have their defaults.");
}

fn show_scrub(out: &Output, nodes: &[NodeScrub]) {
    let rows = nodes.iter().map(|it| {
        let last = optional(it.last_pass_ms.map(time));
        let verified = bytes(it.verified_bytes);
        row![it.node, yes_no(it.enabled), it.passes, last, verified, it.found, list(&it.unrepaired)]
    });
    let header = ["NODE", "ENABLED", "PASSES", "LAST PASS", "VERIFIED", "FOUND", "UNREPAIRED"];
    out.table(header, rows, "No nodes.");
}
