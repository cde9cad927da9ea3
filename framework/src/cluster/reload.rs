//! Applying changed settings and certificates to a running node or client.

use std::{collections::BTreeMap, sync::Arc};

use duractor_journal::{Env, NodeId, Transport};
use parking_lot::Mutex;

use crate::{
    config::{Config, Reloadable, Watcher},
    net::link::{DenyList, Links, TlsFiles, expiry_problems, is_client},
};

/// The settings in effect, and what keeps the files from taking effect.
pub(super) struct Reloader {
    env: Env,
    started: Arc<Config>,
    watcher: tokio::sync::Mutex<Watcher>,
    reloaded: Mutex<Option<Arc<Config>>>,
    /// The descriptions of the current problems, by subject.
    problems: Mutex<BTreeMap<String, String>>,
}

impl Reloader {
    pub(super) fn new(config: &Config, env: &Env) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            started: Arc::new(config.clone()),
            watcher: Watcher::new(config.clone(), env.clone()).into(),
            reloaded: Mutex::default(),
            problems: Mutex::default(),
        })
    }

    /// Returns the configuration in effect, or `None` if no setting has ever changed.
    pub(super) fn reloaded(&self) -> Option<Arc<Config>> {
        self.reloaded.lock().clone()
    }

    pub(super) fn config(&self) -> Arc<Config> {
        self.reloaded().unwrap_or_else(|| self.started.clone())
    }

    pub(super) fn problems(&self) -> Vec<String> {
        self.problems.lock().iter().map(|(about, what)| format!("{about}: {what}")).collect()
    }

    /// Follows the files until the task is aborted.
    pub(super) async fn run(self: Arc<Self>, links: Option<Arc<Links>>) {
        let mut watcher = self.watcher.lock().await;
        loop {
            watcher.tick().await;
            let mut problems = Vec::new();
            problems.extend(self.apply(watcher.wanted(), links.as_deref()).await);
            problems.extend(watcher.problem().map(|what| problem("the configuration", what)));
            problems.extend(links.iter().flat_map(|links| self.link_problems(links)));
            self.report(problems.into_iter().collect());
        }
    }

    /// Puts the settings and the certificate files into effect. Unusable certificates do not hold
    /// back the other settings, which may deny a peer.
    async fn apply(&self, wanted: &Config, links: Option<&Links>) -> Option<(String, String)> {
        let mut config = Config::clone(&self.config());
        let mut changed = config.merge_reloadable(wanted, Reloadable::Cluster);
        let mut failure = None;
        if let Some(links) = links {
            // Certificates come first, so that they can be replaced and denied in one step.
            match links.reload_certificates(tls_files(wanted)).await {
                Ok(()) => changed.extend(config.merge_reloadable(wanted, Reloadable::Certificates)),
                Err(error) => failure = Some(format!("the previous ones stay in use: {error}")),
            }
            if !changed.is_empty() {
                links.restrict(deny_list(&config), config.net.max_clients);
            }
        }
        if !changed.is_empty() {
            tracing::info!(keys = changed.join(", "), "reloaded settings");
            *self.reloaded.lock() = Some(Arc::new(config));
        }
        failure.map(|what| problem("the certificate files", &what))
    }

    fn link_problems(&self, links: &Links) -> Vec<(String, String)> {
        let mut problems: Vec<_> = links.peer_problems().into_iter().collect();
        let deny = deny_list(&self.config());
        let me = links.me();
        let ours = links.certificates();
        if deny.nodes.contains(&me.node) {
            problems.push(problem("this node", "deny.nodes lists it"));
        }
        let Some(ours) = ours else { return problems };
        if deny.certificates.contains(&ours.fingerprint) {
            problems.push(problem("the certificate in use", "deny.certificates lists it"));
        }
        // A node reports these itself, because it may have other links than these.
        if is_client(me) {
            let expiry = expiry_problems(ours.own, ours.ca, self.env.clock.now()).into_iter();
            problems.extend(expiry.filter_map(|(about, what)| Some(problem(about, &what?))));
        }
        problems
    }

    /// Replaces the problems, and logs those that are new.
    fn report(&self, problems: BTreeMap<String, String>) {
        let known = std::mem::replace(&mut *self.problems.lock(), problems.clone());
        for (about, what) in problems.iter().filter(|(about, what)| known.get(*about) != Some(what))
        {
            tracing::warn!(about, what, "cluster problem detected");
        }
    }
}

fn problem(about: &str, what: &str) -> (String, String) {
    (about.to_owned(), what.to_owned())
}

pub(super) fn tls_files(config: &Config) -> TlsFiles {
    let tls = &config.tls;
    TlsFiles { ca: tls.ca.clone(), certificate: tls.cert.clone(), key: tls.key.clone() }
}

/// Returns the denied peers of a configuration that has been checked.
pub(super) fn deny_list(config: &Config) -> DenyList {
    let nodes = config.deny.nodes.iter().filter_map(|number| number.parse().ok()).map(NodeId);
    let certificates = config.deny.certificates.iter().cloned();
    DenyList { nodes: nodes.collect(), certificates: certificates.collect() }
}
