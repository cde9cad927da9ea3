//! `support-bundle`: one archive with the cluster's state, to attach to a request for help.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use duractor::Env;
use duractor_admin::api::{AuditPage, PerNode, Status};
use futures_util::future::{join, join_all};
use serde_json::json;

use super::Remote;
use crate::{
    client::Route,
    doctor::examine,
    failure::{Exit, Failure, Result},
    text::{count, time},
};

const STATUS: &str = "status.json";
const DIAGNOSTICS: &str = "diagnostics.json";
const AUDIT: &str = "audit.json";
/// The routes that are saved. None returns a payload, and only the status and the audit log can
/// name an entity.
const ROUTES: [(&str, &str); 12] = [
    (STATUS, "cluster/status"),
    (DIAGNOSTICS, "cluster/diagnostics"),
    (AUDIT, "audit"),
    ("config.json", "cluster/config"),
    ("history.json", "cluster/history"),
    ("kinds.json", "entities"),
    ("log-level.json", "cluster/log-level"),
    ("plan.json", "cluster/rebalance/plan"),
    ("scrub.json", "cluster/scrub"),
    ("singletons.json", "singletons"),
    ("stats.json", "cluster/stats"),
    ("versions.json", "cluster/versions"),
];
const REDACTED: &str = "<redacted>";
/// Replacing a shorter token would also replace ordinary words.
const MIN_TOKEN_BYTES: usize = 8;

type Files = BTreeMap<&'static str, String>;

impl Remote<'_> {
    pub(crate) async fn support_bundle(&self, path: Option<PathBuf>) -> Result {
        let now_ms = Env::production().clock.now().0;
        let name = format!("duractor-support-{}", time(now_ms).replace([':', '-'], ""));
        let path = path.unwrap_or_else(|| format!("{name}.tar").into());
        let (mut files, missing) = self.collect().await?;
        let version = duractor_admin::build_info::LONG_VERSION;
        let manifest = json!({ "cli": version, "created": time(now_ms), "missing": missing });
        files.insert("manifest.json", format!("{manifest:#}"));
        // An operator may have pasted the token into a reason.
        if let Some(token) =
            self.client.token.as_deref().filter(|token| token.len() >= MIN_TOKEN_BYTES)
        {
            files.values_mut().for_each(|text| *text = text.replace(token, REDACTED));
        }
        save(&path, &name, now_ms, &files).map_err(|error| Failure::file(&path, error))?;
        let (shown, names): (_, Vec<_>) = (path.display().to_string(), files.keys().collect());
        self.out.result(&json!({ "path": shown, "files": names, "missing": missing }), |_| {
            for (name, why) in &missing {
                self.out.note(format!("{name} is not included: {why}"));
            }
            self.out.line(format!("Wrote {shown} with {}.", count(names.len(), "file")));
        });
        Ok(())
    }

    /// Returns the files, and the reason for each one that is missing.
    async fn collect(&self) -> Result<(Files, Files)> {
        // This works even while the node is starting.
        self.client.text(Route::api("whoami")).await?;
        let read = async |name, route| (name, self.client.text(route).await);
        let routes = ROUTES.map(|(name, path)| (name, Route::api(path))).into_iter();
        let routes = routes.chain([("metrics.txt", Route::root("metrics"))]);
        let read = join_all(routes.map(|(name, route)| read(name, route)));
        let (mut results, ready) = join(read, self.client.probe(Route::root("readyz"))).await;
        results.push(("readyz.txt", ready.map(|(_, text)| text)));
        let (mut files, mut missing) = (Files::new(), Files::new());
        for (name, text) in results {
            let text = match name {
                AUDIT => text.and_then(|it| redact_audit(&it)),
                STATUS => text.and_then(|it| redact_status(&it)),
                _ => text,
            };
            match text {
                Ok(text) => files.insert(name, text),
                Err(failure) => missing.insert(name, failure.message),
            };
        }
        files.extend(findings(&files).map(|findings| ("doctor.json", findings)));
        Ok((files, missing))
    }
}

fn findings(files: &Files) -> Option<String> {
    let status = serde_json::from_str(files.get(STATUS)?).ok()?;
    let measured = serde_json::from_str(files.get(DIAGNOSTICS)?).ok()?;
    serde_json::to_string_pretty(&examine(&status, &measured)).ok()
}

/// Removes the keys from the problems that name a quarantined entity as `KIND/KEY`.
fn redact_status(json: &str) -> Result<String> {
    let failed = |error| Exit::Failed.because(error);
    let mut status: Status = serde_json::from_str(json).map_err(failed)?;
    for problem in status.problems.iter_mut().filter(|it| it.message.contains("quarantined")) {
        if let Some((start, _)) = problem.message.split_once('/') {
            let end = if start.contains("quarantined") { "" } else { " is quarantined" };
            problem.message = format!("{start}/{REDACTED}{end}");
        }
    }
    serde_json::to_string(&status).map_err(failed)
}

/// Removes whatever may name an entity from the changes that are not about the cluster itself.
fn redact_audit(json: &str) -> Result<String> {
    let failed = |error| Exit::Failed.because(error);
    let mut all: PerNode<AuditPage> = serde_json::from_str(json).map_err(failed)?;
    for entry in all.nodes.iter_mut().flat_map(|page| &mut page.entries) {
        let route = entry.action.split_once("/api/v1/").map_or("", |(_, route)| route);
        if route.starts_with("cluster/") {
            continue;
        }
        entry.action = match route.splitn(4, '/').collect::<Vec<_>>()[..] {
            ["entities", kind, _, rest] => {
                let rest = rest.split_once("?tenant=").map_or(rest, |(action, _)| action);
                format!("POST /api/v1/entities/{kind}/{REDACTED}/{rest}")
            }
            _ => REDACTED.to_owned(),
        };
        // The hashes would confirm a guessed key.
        entry.hash.clear();
        (entry.parameters, entry.reason) = (REDACTED.to_owned(), REDACTED.to_owned());
    }
    for page in &mut all.nodes {
        page.head = None;
        page.entries.iter_mut().for_each(|entry| entry.previous.clear());
    }
    serde_json::to_string(&all).map_err(failed)
}

fn save(path: &Path, directory: &str, now_ms: u64, files: &Files) -> io::Result<()> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    let write = || {
        let mut archive = tar::Builder::new(file);
        for (name, text) in files {
            let mut header = tar::Header::new_ustar();
            header.set_size(text.len() as u64);
            header.set_mode(0o644);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(now_ms / 1000);
            archive.append_data(&mut header, format!("{directory}/{name}"), text.as_bytes())?;
        }
        archive.finish()
    };
    write().inspect_err(|_| drop(fs::remove_file(path)))
}
