//! The settings that can change while a node or client runs.

use std::sync::Arc;

use super::sections::Config;

/// A group of settings that can change without a restart, and that take effect together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reloadable {
    /// The deny lists, the seeds, the limit on clients, and the cluster settings that are read on
    /// each use.
    Cluster,
    /// The paths in `tls`.
    Certificates,
    /// The admin API's limits, and `admin.open_metrics`.
    AdminLimits,
    /// `admin.token` and `admin.users_file`.
    AdminUsers,
    /// The paths of the admin server's certificate, key and client CA.
    AdminCertificates,
    /// The rate limits of tenants, which a node with an admin API reloads.
    TenantLimits,
}

/// A key that can change.
struct Entry {
    key: &'static str,
    group: Reloadable,
    differs: fn(&Config, &Config) -> bool,
    copy: fn(&mut Config, &Config),
}

macro_rules! entries {
    ($($group:ident: $($section:ident.$field:ident),+;)+) => {
        &[$($(Entry {
            key: concat!(stringify!($section), ".", stringify!($field)),
            group: Reloadable::$group,
            differs: |one, other| one.$section.$field != other.$section.$field,
            copy: |to, from| to.$section.$field.clone_from(&from.$section.$field),
        }),+),+]
    };
}

const ENTRIES: &[Entry] = entries! {
    Cluster: deny.nodes, deny.certificates, discovery.seeds, net.max_clients, cluster.moves,
        cluster.replace_after_ms, cluster.hand_over_ms, timing.operation_timeout_ms,
        timing.settle_ms;
    Certificates: tls.ca, tls.cert, tls.key;
    AdminLimits: admin.open_metrics, admin.max_body_bytes, admin.max_page, admin.requests_per_s;
    AdminUsers: admin.token, admin.users_file;
    AdminCertificates: admin.tls_cert, admin.tls_key, admin.client_ca;
    TenantLimits: tenants.commands_per_s, tenants.burst_ms, tenants.overrides;
};

impl Entry {
    fn apply(&self, to: &mut Config, from: &Config) {
        (self.copy)(to, from);
        let loaded = from.provenance.as_ref().and_then(|it| it.values.get(self.key));
        if let (Some(ours), Some((value, origin))) =
            (&mut to.provenance, loaded.zip(from.origin(self.key)))
        {
            Arc::make_mut(ours).values.insert(self.key, value.clone());
            to.origins.insert(self.key.to_owned(), origin.to_owned());
        }
    }

    /// Returns whether a process that started with one configuration can take this key from
    /// another. It cannot turn TLS on or off, or begin to use the network.
    fn can_change(&self, started: &Config, new: &Config) -> bool {
        let has_tls = |config: &Config| !config.tls.key.as_os_str().is_empty();
        let has_admin_tls = |config: &Config| !config.admin.tls_cert.as_os_str().is_empty();
        match self.group {
            Reloadable::Certificates => has_tls(started) && has_tls(new),
            Reloadable::AdminCertificates => has_admin_tls(started) && has_admin_tls(new),
            _ if self.key == "discovery.seeds" => has_tls(started) || started.net.insecure,
            _ => true,
        }
    }
}

impl Config {
    /// Takes one group of settings from `new`, with their sources, and returns the keys that
    /// changed. All other settings stay as they are.
    pub fn merge_reloadable(&mut self, new: &Config, group: Reloadable) -> Vec<&'static str> {
        let mut changed = Vec::new();
        for entry in ENTRIES.iter().filter(|entry| entry.group == group) {
            changed.extend((entry.differs)(self, new).then_some(entry.key));
            entry.apply(self, new);
        }
        changed
    }
}

/// Returns what a process that started with one configuration can take from a new one, and the keys
/// that need a restart.
pub(super) fn apply_edits(started: &Config, new: &Config) -> (Config, Vec<&'static str>) {
    let mut wanted = started.clone();
    for entry in ENTRIES.iter().filter(|entry| entry.can_change(started, new)) {
        entry.apply(&mut wanted, new);
    }
    let mut left = wanted.values().unwrap_or_default();
    let new = new.values().unwrap_or_default();
    left.retain(|key, value| new.get(key) != Some(value));
    (wanted, left.into_keys().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Loader, keys::Key};

    fn load(text: &str) -> Config {
        Loader::new().text("node.toml", text).load().unwrap()
    }

    #[test]
    fn documented_keys_are_those_that_reload() {
        let page = include_str!("../../../docs/operating/clusters.md");
        let (_, section) = page.split_once("## Settings that reload").unwrap();
        let section = section.split("\n#").next().unwrap();
        let cells = section.lines().filter_map(|line| line.strip_prefix("| ")?.split('|').next());
        let mut listed: Vec<_> =
            cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
        let mut keys: Vec<_> = ENTRIES.iter().map(|it| Key::find(it.key).unwrap().name).collect();
        listed.sort_unstable();
        keys.sort_unstable();
        assert_eq!(listed, keys);
    }

    #[test]
    fn other_keys_and_turning_on_tls_need_a_restart() {
        let started = load("cluster.moves = 3\nadmin.token = 'a'\nadmin.webhook_token = 'a'");
        let new = load(
            "node.number = 1\ncluster.shards = 5\nadmin.token = 'b'\nadmin.webhook_token = 'b'\n\
             tls = { ca = '/a', cert = '/b', key = '/c' }",
        );
        let (wanted, restart) = apply_edits(&started, &new);
        assert_eq!((wanted.cluster.moves, wanted.origin("cluster.moves")), (2, Some("default")));
        assert_eq!(wanted.admin.token.expose(), "b");
        assert_eq!((wanted.cluster.shards, &wanted.tls), (3, &started.tls));
        assert_eq!(
            restart,
            ["admin.webhook_token", "cluster.shards", "tls.ca", "tls.cert", "tls.key"]
        );
        assert!(apply_edits(&started, &started).1.is_empty());
    }
}
