//! Tests of reloading certificates and settings, with real nodes over mutual TLS on loopback.

use std::{os::unix::fs::symlink, sync::atomic::AtomicU32};

use duractor::{link::Certificates, monitoring::Value};
use rcgen::{CertificateParams, DnType, Issuer, KeyPair, SanType, SignatureAlgorithm};

use crate::{
    common::*,
    link_kit::{Proxy, wait_until},
};

const SHARDS: u16 = 3;
const DAY_S: u64 = 86_400;
const TIMEOUT: Duration = secs(30);

/// A process's configuration and certificates, laid out like a Kubernetes volume.
struct Volume {
    dir: PathBuf,
    /// The settings that every version has.
    base: String,
    versions: AtomicU32,
}

impl Volume {
    fn new(dir: PathBuf, settings: &str) -> Self {
        fs::create_dir_all(&dir).unwrap();
        for name in ["node.toml", "ca", "cert", "key"] {
            symlink(Path::new("..data").join(name), dir.join(name)).unwrap();
        }
        // The long timeouts keep a busy machine from breaking links or electing leaders.
        let base = format!(
            "{settings}\nnode.data_dir = '{0}/data'\ncluster.name = 'test'\n\
             cluster.shards = {SHARDS}\ntls = {{ ca = '{0}/ca', cert = '{0}/cert', key = '{0}/key' }}\n\
             timing.peer_timeout_ms = 30000\ntiming.election_min_ms = 1500\n\
             timing.election_max_ms = 2000\ndiscovery.retry_max_ms = 200\n",
            dir.display()
        );
        Self { dir, base, versions: AtomicU32::new(0) }
    }

    /// Replaces all files at once, by swapping a symbolic link.
    fn publish(&self, cas: &[&DevCa], own: &TlsFiles, settings: &str) -> &Self {
        let version = self.dir.join(format!("..{}", self.versions.fetch_add(1, SeqCst)));
        fs::create_dir(&version).unwrap();
        let bundle: String =
            cas.iter().map(|ca| fs::read_to_string(ca.files(1).ca).unwrap()).collect();
        fs::write(version.join("ca"), bundle).unwrap();
        fs::copy(&own.certificate, version.join("cert")).unwrap();
        fs::copy(&own.key, version.join("key")).unwrap();
        fs::write(version.join("node.toml"), format!("{}{settings}", self.base)).unwrap();
        symlink(version, self.dir.join("..next")).unwrap();
        fs::rename(self.dir.join("..next"), self.dir.join("..data")).unwrap();
        self
    }

    /// Overwrites the configuration file in place.
    fn edit(&self, settings: &str) {
        fs::write(self.dir.join("node.toml"), format!("{}{settings}", self.base)).unwrap();
    }

    fn config(&self) -> Config {
        Loader::new().file(self.dir.join("node.toml")).load().unwrap()
    }

    async fn start(&self, bootstrap: bool) -> Node {
        let builder = Node::clustered(self.config()).bootstrap(bootstrap);
        builder.register(Counter).start().await.unwrap()
    }
}

/// Issues a node's certificate that is valid for one day from `start_s`, with this type of key.
fn for_one_day(ca: &DevCa, node: u32, start_s: u64, kind: &'static SignatureAlgorithm) -> TlsFiles {
    let files = ca.files(node);
    let mut issuer = CertificateParams::default();
    issuer.distinguished_name.push(DnType::CommonName, "Duractor development CA");
    let ca_key = fs::read_to_string(files.ca.with_extension("key")).unwrap();
    let issuer = Issuer::new(issuer, KeyPair::from_pem(&ca_key).unwrap());
    let mut params = CertificateParams::default();
    let uri = format!("duractor://test/node/{node}");
    params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
    params.not_before = rcgen::date_time_ymd(1970, 1, 1) + secs(start_s);
    params.not_after = params.not_before + secs(DAY_S);
    let key = KeyPair::generate_for(kind).unwrap();
    fs::write(&files.certificate, params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
    fs::write(&files.key, key.serialize_pem()).unwrap();
    files
}

fn has_problem(cluster: &Cluster, text: &str) -> bool {
    cluster.status().problems.iter().any(|problem| problem.contains(text))
}

async fn stop(nodes: &[Node]) {
    for node in nodes {
        node.kill().await;
        node.cluster().unwrap().shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denied_node_cannot_rejoin_with_an_empty_disk() {
    let (home, ca) = home_with_ca();
    let volume = |node: u32| {
        let settings = format!("node.number = {node}\nnet.listen = '127.0.0.1:0'");
        Volume::new(home.path().join(node.to_string()), &settings)
    };
    let (first, second) = (volume(1), volume(2));
    let one =
        first.publish(&[&ca], &ca.node(1).unwrap(), "cluster.replication = 1").start(true).await;
    let cluster = one.cluster().unwrap();
    let seeds = format!("discovery.seeds = ['{}']", cluster.address());
    let two = second.publish(&[&ca], &ca.node(2).unwrap(), &seeds).start(false).await;
    two.cluster().unwrap().leave().await.unwrap();
    first.edit("cluster.replication = 1\ndeny.nodes = [2]");
    wait_until("the node is denied", || cluster.current_config().deny.nodes == ["2"]).await;
    stop(&[two]).await;

    fs::remove_dir_all(second.dir.join("data")).unwrap();
    second.edit(&format!("{seeds}\ntiming.join_timeout_ms = 1000"));
    // On a busy machine, an attempt can end before the rejection arrives.
    let began = Instant::now();
    loop {
        let error = Cluster::start(second.config(), Env::production()).await.err().unwrap();
        if error.to_string().contains("deny.nodes lists node 2") {
            break;
        }
        assert!(began.elapsed() < TIMEOUT, "{error}");
    }
    assert_eq!(cluster.status().members.len(), 1);
    stop(&[one]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_valid_edits_of_reloadable_settings_take_effect() {
    let (home, ca) = home_with_ca();
    let volume = Volume::new(home.path().join("1"), "node.number = 1\nnet.listen = '127.0.0.1:0'");
    let node = volume.publish(&[&ca], &ca.node(1).unwrap(), "").start(true).await;
    let cluster = node.cluster().unwrap();
    let certificates = cluster.certificates();

    // The client can connect only after both it and the node have reloaded their settings.
    let dead = free_addresses(1).unwrap()[0];
    let web = Volume::new(home.path().join("web"), "");
    web.publish(&[&ca], &ca.client("web").unwrap(), &format!("discovery.seeds = ['{dead}']"));
    let client = tokio::spawn(Client::connect(web.config(), Env::production()));

    // The other settings do not wait for usable certificates.
    volume.publish(&[&ca], &ca.node(2).unwrap(), "net.max_clients = 0\nnode.weight = 5");
    wait_until("the edit is seen", || has_problem(cluster, "restart to apply node.weight")).await;
    assert!(has_problem(cluster, "the previous ones stay in use"));
    let config = cluster.current_config();
    assert_eq!((config.net.max_clients, config.node.weight), (0, 100));
    assert_eq!(cluster.certificates(), certificates);

    web.edit(&format!("discovery.seeds = ['{}']", cluster.address()));
    volume.edit("net.max_clients = 1\nadmin.token = 'hunter2");
    wait_until("the mistake is seen", || has_problem(cluster, "it is invalid")).await;
    assert!(!has_problem(cluster, "hunter2"));
    assert_eq!((cluster.current_config().net.max_clients, cluster.status().clients), (0, 0));

    volume.publish(&[&ca], &ca.node(1).unwrap(), "net.max_clients = 1");
    let client = client.await.unwrap().unwrap();
    wait_until("no problem is left", || cluster.status().problems.is_empty()).await;
    assert_ne!(cluster.certificates(), certificates);

    let fingerprint = client.certificates().unwrap().fingerprint.to_uppercase();
    volume.edit(&format!("deny.certificates = ['{fingerprint}']"));
    wait_until("the client is disconnected", || client.linked().is_empty()).await;
    fs::write(volume.dir.join("node.toml"), "").unwrap();
    wait_until("the empty file is seen", || has_problem(cluster, "names another cluster")).await;
    assert_eq!(cluster.current_config().deny.certificates.len(), 1);
    client.shutdown().await;
    stop(&[node]).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow; .ci/full runs it"]
    async fn replacing_the_ca_and_all_certificates_fails_no_command() {
        let home = tempfile::tempdir().unwrap();
        let [old, new] =
            ["old", "new"].map(|it| DevCa::create(home.path().join(it), "test").unwrap());
        let old_files =
            [old.node(1), old.node(2), old.node(3), old.client("web")].map(Result::unwrap);
        // Certificates that are two thirds through their lifetime are no problem yet.
        let start_s = Env::production().clock.now().0 / 1_000 - DAY_S * 2 / 3;
        let new_files = [
            for_one_day(&new, 1, start_s, &rcgen::PKCS_RSA_SHA256),
            for_one_day(&new, 2, start_s, &rcgen::PKCS_ED25519),
            for_one_day(&new, 3, start_s, &rcgen::PKCS_ECDSA_P384_SHA384),
            new.client("web").unwrap(),
        ];
        let listen = free_addresses(3).unwrap();
        let proxies = join_all(listen.iter().copied().map(Proxy::start)).await;
        let seeds = format!("discovery.seeds = ['{}']", proxies[0].address);
        let volume = |at: usize| {
            let settings = match listen.get(at) {
                Some(listen) => format!(
                    "node.number = {}\nnet = {{ listen = '{listen}', advertise = '{}' }}\n{}",
                    at + 1,
                    proxies[at].address,
                    if at == 0 { "" } else { &seeds },
                ),
                None => seeds.clone(),
            };
            Volume::new(home.path().join(at.to_string()), &settings)
        };
        let volumes = [0, 1, 2, 3].map(volume);
        let publish = |cas: &[&DevCa], files: &[TlsFiles; 4], settings: &str| {
            for (volume, own) in volumes.iter().zip(files) {
                volume.publish(cas, own, settings);
            }
        };
        publish(&[&old], &old_files, "");
        let mut nodes = vec![volumes[0].start(true).await];
        nodes.extend(join_all(volumes[1..3].iter().map(|volume| volume.start(false))).await);
        let clusters: Vec<_> = nodes.iter().map(|node| node.cluster().unwrap()).collect();
        let client = Client::connect(volumes[3].config(), Env::production()).await.unwrap();
        let is_whole = || {
            let has_voters = |shard| clusters[0].groups().group(ShardId(shard)).voters.len() == 3;
            let is_well = |it: &&Cluster| {
                it.transport().peers().len() == 2 && it.status().problems.is_empty()
            };
            (0..SHARDS).all(has_voters)
                && clusters.iter().all(is_well)
                && client.linked().len() == 3
        };
        wait_until("the cluster is whole", is_whole).await;
        let in_use = || -> Vec<Certificates> {
            clusters
                .iter()
                .map(|it| it.certificates())
                .chain([client.certificates()])
                .flatten()
                .collect()
        };

        // Without request ids, a command that is in flight on a link that closes is not retried.
        let running = Arc::new(AtomicBool::new(true));
        let load = |task: usize| {
            let (key, running) = (task.to_string(), running.clone());
            let (node, client) = (nodes.get(task % 4).cloned(), client.clone());
            tokio::spawn(async move {
                let mut added = 0;
                while running.load(SeqCst) {
                    let add = Add { by: 1 };
                    let total = match &node {
                        Some(node) => {
                            node.entity::<Counter>(&key).unwrap().ask(add).timeout(TIMEOUT).await
                        }
                        None => {
                            client.entity::<Counter>(&key).unwrap().ask(add).timeout(TIMEOUT).await
                        }
                    };
                    added += 1;
                    assert_eq!(total.unwrap(), added);
                }
                added
            })
        };
        let tasks: Vec<_> = (0..8).map(load).collect();
        let before: Vec<_> = in_use().into_iter().map(|it| it.fingerprint).collect();
        publish(&[&old, &new], &old_files, "");
        wait_until("both CAs are trusted", || in_use().iter().all(|it| it.trusted.len() == 2))
            .await;
        let connections = || proxies.iter().map(|proxy| proxy.tapes().len()).sum::<usize>();
        let connected = connections();
        publish(&[&old, &new], &new_files, "");
        wait_until("all are renewed", || {
            in_use().iter().all(|it| !before.contains(&it.fingerprint))
        })
        .await;
        // Denying the old certificates would close at once any link that still relied on one.
        publish(&[&new], &new_files, &format!("deny.certificates = {before:?}"));
        let denies = |it: &&Cluster| it.current_config().deny.certificates.len() == 4;
        wait_until("the old CA is gone", || {
            in_use().iter().all(|it| it.trusted.len() == 1) && clusters.iter().all(denies)
        })
        .await;
        running.store(false, SeqCst);
        let totals: Vec<_> = join_all(tasks).await.into_iter().map(Result::unwrap).collect();
        assert!(totals.iter().all(|total| *total > 0), "{totals:?}");
        wait_until("no problem is left", is_whole).await;
        assert_eq!(connections(), connected, "every link stayed up");

        // Only the new certificates can establish these links: six of them, of three connections
        // each.
        proxies.iter().for_each(Proxy::cut);
        wait_until("all have reconnected", || connections() >= connected + 18 && is_whole()).await;
        for (key, total) in totals.iter().enumerate() {
            let get = client.entity::<Counter>(&key.to_string()).unwrap().ask(Get {});
            assert_eq!(get.with_generated_request_id().timeout(TIMEOUT).await.unwrap(), *total);
        }
        let late = Volume::new(home.path().join("late"), &seeds);
        late.publish(&[&old, &new], &old.client("late").unwrap(), "timing.join_timeout_ms = 500");
        let rejected = Client::connect(late.config(), Env::production()).await;
        assert!(matches!(rejected, Err(ClusterError::TimedOut { .. })));

        let series = nodes[0].metrics();
        let value = |name: &str, label: &str| {
            let mut named = series.iter().filter(|it| it.name == format!("duractor_{name}"));
            named.find(|it| it.labels[1].1 == label).unwrap().value.clone()
        };
        for peer in ["2", "3", "clients"] {
            for name in ["link_sent_bytes_total", "link_received_bytes_total"] {
                assert!(matches!(value(name, peer), Value::Counter(1..)), "{name} of {peer}");
            }
        }
        for (name, label, seconds) in [
            ("certificate_start_timestamp_seconds", "node", start_s),
            ("certificate_expiry_timestamp_seconds", "node", start_s + DAY_S),
            // The end of the year 4095.
            ("certificate_expiry_timestamp_seconds", "ca", 67_090_118_400),
        ] {
            assert_eq!(value(name, label), Value::Gauge(seconds as f64), "{name} of {label}");
        }
        client.shutdown().await;
        stop(&nodes).await;
    }
}
