//! Tests of the ways in which people write configuration values, and of reloading them.

use crate::common::*;

fn toml(text: &str) -> Loader {
    Loader::new().text("a.toml", text)
}

fn error(loader: Loader) -> String {
    loader.load().expect_err("the configuration should be rejected").to_string()
}

fn value(config: &Config, key: &str) -> String {
    config.settings().into_iter().find(|setting| setting.key == key).unwrap().value
}

/// Returns loaders that give a key the same text in a file, a variable and a flag.
fn in_each_source(key: &str, text: &str) -> [(Loader, String); 3] {
    let variable = format!("DURACTOR_{}", key.replace('.', "_").to_uppercase());
    [
        (toml(&format!("{key} = {text:?}")), "a.toml".to_owned()),
        (Loader::new().variables([(&variable, text)]), format!("the variable {variable}")),
        (Loader::new().set(key, text), format!("the flag --{}", key.replace(['.', '_'], "-"))),
    ]
}

#[test]
fn values_are_accepted_as_people_write_them() {
    for (key, text, expected) in [
        ("timing.settle_ms", "1.5s", "1500"),
        ("timing.settle_ms", "500 ms", "500"),
        ("timing.settle_ms", "1m30s", "90000"),
        ("timing.settle_ms", "1 Minute 2 SECONDS", "62000"),
        ("timing.settle_ms", "250 milliseconds", "250"),
        ("timing.settle_ms", ".5s", "500"),
        ("timing.settle_ms", " 1_000\n", "1000"),
        ("scrub.interval_ms", "7d", "604800000"),
        ("log.segment_bytes", "64MB", "64000000"),
        ("log.segment_bytes", "64 MiB", "67108864"),
        ("log.segment_bytes", "64Mi", "67108864"),
        ("log.segment_bytes", "0.5gib", "536870912"),
        ("log.segment_bytes", "6.7108864e+07", "67108864"),
        ("scrub.bytes_per_s", "8 MiB/s", "8388608"),
        ("admin.requests_per_s", "50/s", "50"),
        ("cluster.load_margin_percent", "25 %", "25"),
        ("node.number", "1", "1"),
        ("node.number", "\"7\"", "7"),
        ("node.number", "orders-0", "1"),
        ("node.number", "my-orders-11.orders.svc", "12"),
        ("node.version", "v1.4.0", "\"1.4.0\""),
        ("net.insecure", "1", "true"),
        ("net.insecure", " False ", "false"),
        ("cluster.name", " shop ", "\"shop\""),
        ("discovery.seeds", "a:1, [::1]:2,", r#"["a:1","[::1]:2"]"#),
        ("discovery.seeds", r#"["a:1", "b:2"]"#, r#"["a:1","b:2"]"#),
        ("deny.nodes", "3, 04", r#"["3","4"]"#),
    ] {
        for (loader, origin) in in_each_source(key, text) {
            assert_eq!(value(&loader.load().unwrap(), key), expected, "{text:?} from {origin}");
        }
    }
    let text = "net.insecure = 1\ndeny.nodes = [3, \"4\"]\nnode.zone = 2\nnode.weight = 50.0";
    let config = toml(text).load().unwrap();
    assert_eq!((config.net.insecure, &*config.node.zone, config.node.weight), (true, "2", 50));
    assert_eq!(config.deny.nodes, ["3", "4"]);
}

#[test]
fn fingerprints_are_normalized() {
    let openssl = format!("sha256 Fingerprint={}", ["AB"; 32].join(":"));
    let config = Loader::new().set("deny.certificates", format!("{openssl}, {}", "Cd".repeat(32)));
    assert_eq!(config.load().unwrap().deny.certificates, ["ab".repeat(32), "cd".repeat(32)]);
}

#[test]
fn rejections_name_the_cause_the_unit_and_the_origin() {
    let sha1 = ["AB"; 20].join(":");
    for (key, text, cause) in [
        (
            "timing.heartbeat_ms",
            "1m",
            "10000 milliseconds; this is 60000 milliseconds, which is too",
        ),
        ("timing.heartbeat_ms", "64MB", "milliseconds; write a number, or a duration"),
        ("runtime.memory_bytes", "512", "at least 64 MiB"),
        ("recovery.wait_ms", "500us", "not a whole number of milliseconds"),
        ("recovery.wait_ms", "1.5", "a fraction needs a unit"),
        ("recovery.wait_ms", "1,5s", "thousands separators"),
        ("recovery.wait_ms", "1 5s", "thousands separators"),
        ("recovery.wait_ms", "1.000", "thousands separators"),
        ("recovery.wait_ms", "5M", "minutes or months"),
        ("recovery.wait_ms", "-1s", "negative"),
        ("recovery.wait_ms", "18446744073709551615s 1000ms", "too many digits"),
        ("log.segment_bytes", "16KB", "bytes; this is 16000 bytes, which is too small"),
        ("log.segment_bytes", "5s", "a size such as"),
        ("scrub.bytes_per_s", "100Mbps", "a rate such as"),
        ("scrub.bytes_per_s", "0.5B", "a rate such as"),
        ("cluster.shards", "2k", "not a whole number"),
        ("node.number", "0", "too small"),
        ("node.number", "orders", "does not end with an ordinal"),
        ("node.number", "ip-10-0-1-23", "IP address"),
        ("node.number", "certificate", "tls.cert is not set"),
        ("net.insecure", "maybe", "true or false"),
        ("net.listen", ":7400", "write 0.0.0.0:7400"),
        ("admin.listen", "9000", "write 0.0.0.0:9000"),
        ("admin.listen", "localhost", "the port is missing"),
        ("admin.listen", "http://a:1", "remove http://"),
        ("discovery.seeds", "a:1,b", "in \"b\", the port is missing"),
        ("deny.nodes", "two", "not a whole number"),
        ("deny.certificates", sha1.as_str(), "40 digits instead of 64"),
        ("net.advertise", "${NO_SUCH_VARIABLE}:1", "NO_SUCH_VARIABLE is unset"),
        ("tls.cert", "/a/$NO_SUCH_VARIABLE.pem", "NO_SUCH_VARIABLE is unset"),
        ("node.data_dir", "~alice/data", "~USER is not expanded"),
    ] {
        for (loader, origin) in in_each_source(key, text) {
            let message = error(loader);
            let start = format!("{key} = {text} ({origin}): expected ");
            assert!(message.contains(&start) && message.contains(cause), "{message}");
        }
    }
}

/// An empty variable does not override the file.
#[test]
fn empty_variable_is_not_set() {
    for empty in ["", " ", "\"\"", ","] {
        let loader = toml("discovery.seeds = \"a:1\"\nnode.number = 2")
            .variables([("DURACTOR_DISCOVERY_SEEDS", empty), ("DURACTOR_NODE_NUMBER", "")]);
        let config = loader.load().unwrap();
        assert_eq!((config.discovery.seeds, config.node.number), (vec!["a:1".to_owned()], 2));
    }
}

#[test]
fn unknown_variables_warn_with_the_nearest_key() {
    for (name, nearest) in [
        ("DURACTOR_NODE_NUMBR", "DURACTOR_NODE_NUMBER"),
        ("DURACTOR_DATA_DIR", "DURACTOR_NODE_DATA_DIR"),
        ("DURACTOR_DISCOVRY_SEEDS", "DURACTOR_DISCOVERY_SEEDS"),
        ("DURACTOR_SEEDS", "DURACTOR_DISCOVERY_SEEDS"),
        ("DURACTOR_TIMING_HEARTBEAT", "DURACTOR_TIMING_HEARTBEAT_MS"),
        ("DURACTOR_ADMIN_TOKN", "DURACTOR_ADMIN_TOKEN"),
        ("DURACTOR_ADMIN_PORT", "DURACTOR_ADMIN_"),
        ("DURACTOR_CONFIG_FILE", "DURACTOR_CONFIG"),
        ("duractor_cluster_name", "DURACTOR_CLUSTER_NAME"),
    ] {
        let config =
            toml("discovery.seeds = \"a:1\"").variables([(name, "s3cret")]).load().unwrap();
        let [warning] = config.warnings() else { panic!("{name}: {:?}", config.warnings()) };
        let text = warning.to_string();
        assert!(text.starts_with(name) && text.contains(&format!("is {nearest}")), "{text}");
        assert!(!text.contains("s3cret"));
    }
    let known = [
        ("DURACTOR_SERVICE_HOST", "10.0.0.1"),
        ("DURACTOR_NODE_SERVICE_PORT_ADMIN", "9400"),
        ("DURACTOR_ADMIN_PORT", "tcp://10.0.0.1:9400"),
        ("DURACTOR_PORT_7400_TCP_PROTO", "tcp"),
        ("DURACTOR_CONFIG", "a.toml"),
        ("DURACTOR_AT", "http://a:1"),
        ("DURACTOR_CLI_CA", "ca.pem"),
        ("DURACTOR_TEST_NODE", "1"),
    ];
    assert_eq!(Loader::new().variables(known).load().unwrap().warnings(), []);
}

#[test]
fn variables_are_expanded() {
    let text = "node.number = \"${POD}\"\nnet.advertise = \"$POD.orders:${NO_SUCH_PORT:-7400}\"\n\
                node.data_dir = \"~/$$/${HOSTNAME}\"\n\
                admin.token = \"${TOKEN}\"\nadmin.webhook_token = \"a$POD\"";
    let variables = [("POD", "orders-2"), ("HOME", "/home/a"), ("TOKEN", "t\n"), ("HOSTNAME", "")];
    let config = toml(text).variables(variables).load().unwrap();
    assert_eq!((config.node.number, config.advertised()), (3, "orders-2.orders:7400"));
    assert_eq!(config.origin("node.number"), Some("a.toml, from the host name orders-2"));
    assert_eq!((config.admin.token.expose(), config.admin.webhook_token.expose()), ("t", "a$POD"));
    let host = std::process::Command::new("uname").arg("-n").output().unwrap().stdout;
    let host = String::from_utf8(host).unwrap();
    assert_eq!(config.node.data_dir.to_str().unwrap(), format!("/home/a/$/{}", host.trim()));

    // Whether this machine's name has an ordinal or not, it is the name that is used.
    let result = toml("node.number = \"hostname\"").load();
    let text = result.map_or_else(|error| error.to_string(), |config| config.explain());
    assert!(text.contains(host.trim()), "{text}");
}

#[test]
fn node_number_comes_from_the_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let ca = DevCa::create(dir.path(), "shop").unwrap();
    let loader = |files: TlsFiles| {
        toml(&format!(
            "node.number = \"certificate\"\n[tls]\nca = {:?}\ncert = {:?}\nkey = {:?}",
            files.ca, files.certificate, files.key
        ))
    };
    assert_eq!(loader(ca.node(5).unwrap()).load().unwrap().node.number, 5);
    assert!(error(loader(ca.client("web").unwrap())).contains("certificate of a client"));
    assert!(error(loader(ca.files(6))).contains("cannot read"));
}

#[test]
fn secrets_are_never_shown() {
    for text in [
        "[admin]\ntoken = s3cret",
        "[admin]\ntoken = \"s3cret",
        "[admin]\ntokn = s3cret",
        "[admin]\ntokn = \"s3cret\"",
        "[admin]\ntoken = \"s3cret two\"",
        "[admin]\ntoken = [\"s3cret\"]",
        "[admin]\ntoken = { s3cret = 1 }",
        "[admin]\ntoken = \"a\"\ntoken = \"s3cret\"",
        "[admin]\nlisten = \"a:1\" token = \"s3cret\"",
        "[admin]\ntoken = '''\ns3cret\u{1}'''",
        "admin = { listen = a, token = \"s3cret\" }",
        "admin.webhook_url = \"hooks.example.org/s3cret\"",
    ] {
        let message = error(toml(text));
        assert!(message.contains("a.toml") && !message.contains("s3cret"), "{message}");
    }
    let loader = toml("admin.token = \"s3cret\"")
        .variables([("DURACTOR_ADMIN_WEBHOOK_TOKEN", "s3cret")])
        .set("admin.webhook_url", "https://a/s3cret");
    let config = loader.clone().load().unwrap();
    let shown = format!("{loader:?} {config:?} {}", serde_json::to_string(&config).unwrap());
    assert!(!shown.contains("s3cret"), "{shown}");
    let message = error(toml("[timing]\nheartbeat_ms = 50ms"));
    assert!(message.contains("`heartbeat_ms = 50ms`") && message.contains("quotes"), "{message}");
}

#[test]
fn files_from_windows_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.toml");
    let text = "\u{feff}# Zürich\r\n[node]\r\nnumber = 4\r\n";
    let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
    for bytes in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        fs::write(&path, bytes).unwrap();
        assert_eq!(Loader::new().file(&path).load().unwrap().node.number, 4);
    }
    assert!(error(toml("```toml\n[node]\n```")).contains("Markdown code fence"));
    assert!(error(toml("node.zone = “a”")).contains("typographic quotes"));
    fs::write(&path, b"[node]\nzone = \"Z\xfcrich\"").unwrap();
    assert!(error(Loader::new().file(&path)).contains("line 2 is not valid UTF-8"));
}

#[test]
fn reload_reads_files_again_and_keeps_the_programs_changes() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.toml");
    let write = |n: u32| {
        let text = format!("deny.nodes = [{n}]\nnode.weight = {n}\nadmin.token = \"t{n}\"");
        fs::write(&path, text).unwrap();
    };
    write(1);
    let mut config = Loader::new().file(&path).set("node.zone", "a").load().unwrap();
    assert_eq!(config.reload().unwrap(), config);
    config.node.weight = 2;
    config.admin.webhook_token = "mine".into();
    // In the first round, the file happens to agree with the program.
    for n in [2, 3] {
        write(n);
        config = config.reload().unwrap();
        assert_eq!(config.deny.nodes, [n.to_string()]);
        assert_eq!(config.admin.token.expose(), format!("t{n}"));
        assert_eq!((config.node.weight, config.admin.webhook_token.expose()), (2, "mine"));
        assert_eq!(config.node.zone, "a");
    }
    fs::write(&path, "deny.nodes = [0]").unwrap();
    assert!(config.reload().unwrap_err().to_string().contains("deny.nodes = 0"));
}

#[tokio::test]
async fn numbers_that_the_program_sets_must_be_in_range() {
    let mut config = Loader::new().load().unwrap();
    (config.timing.heartbeat_ms, config.timing.election_min_ms) = (u64::MAX, 60_000);
    config.node.weight = 0;
    let error = config.check().unwrap_err().to_string();
    assert_mentions(&error, &["node.weight = 0", "timing.heartbeat_ms", "5 to 10000"]);
    assert!(!error.contains("election_min_ms"), "{error}");

    let dir = tempfile::tempdir().unwrap();
    let standalone = duractor::Node::builder(dir.path()).storage(&config).start().await;
    assert_mentions(&standalone.err().unwrap().to_string(), &["node.weight = 0"]);
}

#[test]
fn only_cluster_settings_make_a_cluster() {
    let with = |name: &str, value: &str| Loader::new().variables([(name, value)]).load().unwrap();
    assert!(!with("DURACTOR_ADMIN_TOKEN", "t").is_clustered());
    assert!(!with("DURACTOR_NODE_DATA_DIR", "/data").is_clustered());
    assert!(!with("DURACTOR_NODE_NUMBER", "").is_clustered());
    assert!(with("DURACTOR_NODE_NUMBER", "1").is_clustered());
    assert!(with("DURACTOR_CLUSTER_BOOTSTRAP_EXPECT", "3").is_clustered());
    assert!(toml("").load().unwrap().is_clustered());
    let mut config = Config::default();
    config.discovery.seeds = vec!["a:1".into()];
    assert!(config.is_clustered());
}

#[test]
fn tier_cannot_share_a_location_with_backups() {
    let with =
        |tier: &str| Loader::new().set("backup.url", "s3://a/x, s3://b/x").set("tier.url", tier);
    for tier in [
        "s3://a/x, s3://b/x",
        "s3://b/x/",
        "s3://b/x?region=eu-west-1",
        "s3://c/x,s3://a/x,parity=1",
    ] {
        assert!(error(with(tier)).contains("share a location"), "{tier}");
    }
    for tier in ["s3://a/y", "s3://a/x?endpoint=https://other.example"] {
        with(tier).load().expect(tier);
    }
}
