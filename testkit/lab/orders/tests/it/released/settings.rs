//! Tests that the settings which the last release documented still start a node on empty storage.
//!
//! Variables replace the values that name a machine or a path, and supply certificates.

use duractor::{
    config::{Config, Loader},
    link::dev::DevCa,
};
use futures_util::{StreamExt, stream};

use crate::prelude::*;

/// A section of `settings.txt`.
pub(crate) struct Documented {
    source: &'static str,
    file: &'static str,
    users: &'static str,
    variables: Vec<(&'static str, &'static str)>,
    config: Config,
}

impl Documented {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        include_str!("settings.txt").split("\n=== ").skip(1).map(Self::load)
    }

    fn load(section: &'static str) -> Self {
        let (source, text) = section.split_once('\n').unwrap();
        let (mut file, mut users, mut variables) = ("", "", Vec::new());
        if text.starts_with("export ") {
            variables.extend(text.split_whitespace().filter_map(|it| it.split_once('=')));
            variables.retain(|(name, _)| name.starts_with("DURACTOR_"));
        } else if text.starts_with("[[user]]") {
            users = text;
        } else {
            file = text;
        }
        // `"hostname"` would give this machine's name.
        let loader = Loader::new().text(source, file).set("node.number", "1");
        let config = loader.variables(variables.clone()).load().expect(source);
        Self { source, file, users, variables, config }
    }

    pub(crate) fn needs_database(&self) -> bool {
        !self.config.journal.url.is_empty()
    }

    /// Starts as many nodes as a new cluster needs, and waits until they are ready.
    pub(crate) async fn start(&self, database: &str) {
        println!("starting {}", self.source);
        let root = tempfile::tempdir().unwrap();
        let key = "8f3a1c5e9b7d2046a1b2c3d4e5f60718293a4b5c6d7e8f90aabbccddeeff0123";
        for (name, text) in [("node.toml", self.file), ("users.toml", self.users), ("key", key)] {
            fs::write(root.path().join(name), text).unwrap();
        }
        for name in ["tier", "witness"] {
            fs::create_dir(root.path().join(name)).unwrap();
        }
        let config = &self.config;
        let ca = DevCa::create(root.path().join("certs"), &config.cluster.name).unwrap();
        let links = free_addresses(config.bootstrap_expect.max(1) as usize).unwrap();
        // It stands for the webhook and the other sites, and never responds.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let silent_url = format!("https://{}", silent.local_addr().unwrap());
        let places = Places { root: root.path(), ca, links, silent_url, database };

        let start = |number| {
            let mut node = server(root.path(), &["--config=node.toml"], &self.variables);
            node.env.extend(self.local_variables(&places, number));
            if config.bootstrap_expect == 0 && !self.needs_database() {
                node.args.push("--bootstrap".into());
            }
            node.spawn().unwrap();
            node
        };
        for node in &Vec::from_iter((1..=places.links.len()).map(start)) {
            node.output.next("listening on").await.expect(self.source);
            until_ready(node).await;
        }
    }

    /// Returns the variables that move a node to this machine.
    fn local_variables(&self, places: &Places, number: usize) -> Vec<(String, String)> {
        let Places { root, ca, links, silent_url, database } = places;
        let config = &self.config;
        let tls = ca.node(number as u32).unwrap();
        let [ca, cert, key] = [tls.ca, tls.certificate, tls.key].map(|it| it.display().to_string());
        let link = links[number - 1].to_string();
        let backup = |(n, part): (usize, &str)| match part.contains("://") {
            true => format!("file://{}/backup-{n}", root.display()),
            false => part.to_owned(),
        };
        let peers = config.site.peers.iter().map(|peer| format!("{}={silent_url}", peer.site));
        let replaced = [
            ("net.advertise", link.clone()),
            ("journal.url", database.to_string()),
            ("backup.url", list(config.backup.url.split(',').enumerate().map(backup))),
            ("tier.url", format!("file://{}/tier", root.display())),
            ("witness.url", format!("file://{}/witness", root.display())),
            ("encryption.key_file", "key".into()),
            ("encryption.key_command", "cat key".into()),
            ("admin.webhook_url", silent_url.clone()),
            ("site.peers", list(peers)),
            ("site.tls_ca", ca.clone()),
            ("site.tls_cert", cert.clone()),
            ("site.tls_key", key.clone()),
        ];
        let mut all = Vec::from(replaced);
        all.retain(|(key, _)| config.origin(key) != Some("default"));

        // Every member needs these, also if a page shows only a part of its configuration.
        all.push(("node.data_dir", format!("{}/data-{number}", root.display())));
        all.extend([("node.number", number.to_string()), ("net.listen", link)]);
        if links.len() > 1 || config.origin("discovery.seeds") != Some("default") {
            all.push(("discovery.seeds", list(links.iter().map(ToString::to_string))));
        }
        if !config.net.insecure {
            all.extend([("tls.ca", ca), ("tls.cert", cert), ("tls.key", key)]);
        }
        if !self.users.is_empty() {
            all.push(("admin.users_file", "users.toml".into()));
        }
        let name = |key: &str| format!("DURACTOR_{}", key.replace('.', "_").to_uppercase());
        all.into_iter().map(|(key, value)| (name(key), value)).collect()
    }
}

/// The test's substitutes for the files and machines that the settings name.
struct Places<'a> {
    root: &'a Path,
    ca: DevCa,
    links: Vec<SocketAddr>,
    silent_url: String,
    database: &'a str,
}

fn list(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(",")
}

#[tokio::test]
async fn documented_settings_start_on_empty_disks() {
    let all = stream::iter(Documented::all().filter(|it| !it.needs_database()));
    all.for_each_concurrent(4, async |settings| settings.start("").await).await;
}
