//! Following the manual's migration with real processes, its settings and its commands.

use crate::prelude::*;

const GUIDE: &str = include_str!("../../../../../docs/operating/sites.md");
const SITES: [&str; 2] = ["east", "west"];
const SOURCE: usize = 0;
const TARGET: usize = 1;

/// Returns a text after checking that the guide has it.
fn quoted(text: &str) -> &str {
    assert!(GUIDE.contains(&format!("`{text}`")), "the guide no longer says {text}");
    text
}

/// The source's nodes, and then the target's one node.
struct Machines {
    servers: Vec<Server>,
    source_nodes: usize,
    dir: TempDir,
}

impl Machines {
    /// Issues the certificates and writes the users file, as in the first step of adding a standby.
    async fn new(source_nodes: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let server = |node| server(dir.path(), &[&format!("--config=node-{node}.toml")], &[]);
        let machines =
            Self { servers: (0..=source_nodes).map(server).collect(), source_nodes, dir };
        let host = machines.servers[0].admin.ip();
        machines.must("duractor certs ca --cluster east").await;
        machines.must(&format!("duractor certs admin-server localhost {host}")).await;
        let issue = quoted("duractor certs admin-user sites --role admin --payloads");
        let printed = machines.must(issue).await;
        let entry = &printed[printed.find("[[user]]").unwrap()..];
        fs::write(machines.dir.path().join("users.toml"), entry).unwrap();
        machines
    }

    fn of(&self, site: usize) -> &[Server] {
        self.servers.chunks(self.source_nodes).nth(site).unwrap()
    }

    /// Runs a command line, and returns whether it succeeded, with its output.
    async fn run(&self, line: &str) -> (bool, String) {
        let line = line.replace("west.example.org:9400", &self.of(TARGET)[0].admin.to_string());
        duractor(self.dir.path(), line.strip_prefix("duractor ").unwrap()).await
    }

    async fn must(&self, line: &str) -> String {
        let (is_ok, output) = self.run(line).await;
        assert!(is_ok, "{line}: {output}");
        output
    }

    /// Adds the address of a node to a command line.
    fn at(&self, node: usize, line: &str) -> String {
        format!("{line} --at https://{} --ca certs/ca.pem", self.servers[node].admin)
    }

    async fn until_says(&self, line: &str, text: &str) {
        let what = format!("`{line}` says {text}");
        until(&what, async || self.run(line).await.1.contains(text)).await;
    }

    async fn until_ready(&self, node: usize) {
        until("a node is ready", async || self.run(&self.at(node, "duractor ready")).await.0).await;
    }

    async fn until_health(&self, node: usize, health: &str) {
        let line = self.at(node, "duractor status --json");
        self.until_says(&line, &format!("\"health\":\"{health}\"")).await;
    }

    /// Returns the guide's `[site]` section for a site, with the nodes of these sites as its peers.
    fn settings(&self, site: usize, peers: &[usize]) -> String {
        let section = GUIDE.split("```toml").nth(1).unwrap().split("```").next().unwrap();
        let urls = |&site: &usize| {
            self.of(site).iter().map(move |it| format!("{}=https://{}", SITES[site], it.admin))
        };
        let peers: Vec<_> = peers.iter().flat_map(urls).collect();
        let line = |line: &str| match line.trim_start().starts_with("peers") {
            true => format!("peers = {peers:?}\n"),
            false => line.replace("east", SITES[site]) + "\n",
        };
        section.lines().map(line).collect()
    }

    /// Stops a node gracefully, and starts it with these site settings.
    async fn restart(&mut self, node: usize, settings: &str) {
        self.servers[node].terminate().await.unwrap();
        self.start(node, settings);
    }

    fn start(&mut self, node: usize, settings: &str) {
        let (site, link) = (node / self.source_nodes, self.servers[node].link);
        let seeds: Vec<_> = self.of(site).iter().map(|it| it.link.to_string()).collect();
        let (name, nodes, shards) = (SITES[site], seeds.len(), 2 + site);
        let number = node % nodes + 1;
        let config = format!(
            r#"node = {{ number = {number}, data_dir = "data-{node}" }}
            cluster = {{ name = "{name}", shards = {shards}, bootstrap_expect = {nodes} }}
            net = {{ listen = "{link}", insecure = true }}
            discovery.seeds = {seeds:?}
            timing.settle_ms = 200
            [admin]
            users_file = "users.toml"
            tls_cert = "certs/admin-server-localhost.pem"
            tls_key = "certs/admin-server-localhost.key"
            client_ca = "certs/ca.pem"
            {settings}"#
        );
        fs::write(self.dir.path().join(format!("node-{node}.toml")), config).unwrap();
        self.servers[node].spawn().unwrap();
    }

    /// Deposits a cent once for each key. Returns the reply, if there is one.
    async fn try_deposit(&self, node: usize, key: &str) -> Option<Value> {
        let url = format!("http://{}/accounts/ann/deposit", self.servers[node].service);
        let body = json!({ "cents": 1 });
        Some(attempt(&Method::POST, &url, key, &body, Duration::from_secs(10)).await?.1)
    }

    /// Repeats a deposit until it succeeds, and returns the balance.
    async fn deposit(&self, node: usize, key: &str) -> u64 {
        let balance = async || self.try_deposit(node, key).await?["free_cents"].as_u64();
        eventually("a deposit succeeds", balance).await
    }

    async fn until_refers_to_primary(&self, node: usize) {
        let is_rejected = async || {
            let reply = self.try_deposit(node, "rejected").await;
            reply.is_some_and(|it| it["error"]["code"] == "standby")
        };
        until("the site refers to the primary", is_rejected).await;
    }
}

mod slow {
    use super::*;

    /// The new primary starts after the last step, although `site.follow` names no peer.
    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn the_guide_can_be_followed_to_its_end() {
        let (mut all, target) = (Machines::new(3).await, 3);
        for node in 0..3 {
            all.start(node, "");
        }
        assert_eq!(all.deposit(0, "before").await, 1);

        let settings = all.settings(SOURCE, &[SOURCE, TARGET]);
        for node in 0..3 {
            all.restart(node, &settings).await;
            all.until_ready(node).await;
            assert_eq!(all.deposit(node, &format!("restart-{node}")).await, 2 + node as u64);
        }
        let follow = quoted(r#"site.follow = "east""#).strip_prefix("site.").unwrap();
        all.start(target, &(all.settings(TARGET, &[SOURCE, TARGET]) + follow));
        let status = "duractor --at https://west.example.org:9400 --ca certs/ca.pem site status";
        all.until_says(quoted(status), "Other site east: primary").await;
        all.until_refers_to_primary(target).await;
        assert_eq!(all.deposit(1, "copied").await, 5);

        // A script must confirm what a terminal is asked.
        let migrated = all.must(&(all.at(target, quoted("duractor migrate")) + " --yes")).await;
        assert!(migrated.contains("No write was lost"), "{migrated}");
        all.until_refers_to_primary(0).await;
        assert_eq!(all.deposit(target, "copied").await, 5);
        assert_eq!(all.deposit(target, "after").await, 6);

        for server in all.of(SOURCE) {
            server.kill().await.unwrap();
        }
        all.restart(target, &(all.settings(TARGET, &[TARGET]) + follow)).await;
        all.until_ready(target).await;
        assert_eq!(all.deposit(target, "alone").await, 7);
        all.must(status).await;
    }

    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn a_target_that_starts_first_without_site_follow_does_not_replace_the_source() {
        for is_source_running in [true, false] {
            let mut all = Machines::new(1).await;
            all.start(SOURCE, "");
            assert_eq!(all.deposit(SOURCE, "1").await, 1);
            assert_eq!(all.deposit(SOURCE, "2").await, 2);
            if !is_source_running {
                all.servers[SOURCE].terminate().await.unwrap();
            }
            all.start(TARGET, &all.settings(TARGET, &[SOURCE, TARGET]));
            let [ready, status] = ["duractor ready", "duractor site"].map(|it| all.at(TARGET, it));
            if is_source_running {
                all.until_says(&status, "east runs without site.name").await;
                all.until_says(&ready, "no confirmed role").await;
                all.until_health(TARGET, "unavailable").await;
                all.servers[SOURCE].terminate().await.unwrap();
            } else {
                assert_eq!(all.deposit(TARGET, "stray").await, 1);
            }

            all.start(SOURCE, &all.settings(SOURCE, &[SOURCE, TARGET]));
            all.until_ready(SOURCE).await;
            assert_eq!(all.deposit(SOURCE, "3").await, 3);
            all.until_refers_to_primary(TARGET).await;
            if is_source_running {
                all.must(&all.at(TARGET, "duractor migrate --yes")).await;
                assert_eq!(all.deposit(TARGET, "4").await, 4);
            } else {
                all.until_says(&ready, "fenced").await;
                all.until_health(TARGET, "unavailable").await;
                let divergent = all.must(&all.at(TARGET, "duractor export --divergent")).await;
                assert!(divergent.contains("\"ann\""), "{divergent}");
            }
        }
    }
}
