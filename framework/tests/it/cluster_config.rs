//! Tests of the configuration: precedence, validation messages and redaction of secrets.

use crate::common::*;

fn load_error(loader: Loader) -> String {
    loader.load().expect_err("the configuration should be rejected").to_string()
}

#[test]
fn defaults_match_documentation() {
    let config = Config::default();
    assert_eq!((config.cluster.shards, config.cluster.replication), (3, 3));
    assert_eq!(config.timing(), duractor_journal::Timing::default());
    let mut log = LogConfig::new("data/log");
    log.shards = 12;
    assert_eq!(config.log_config(), log, "the log's own defaults");
    assert_eq!(config.origin("cluster.shards"), Some("default"));
    assert_eq!(config.advertised(), "127.0.0.1:7400");
}

#[test]
fn flags_override_variables_which_override_file() {
    let file = "[timing]\nheartbeat_ms = 10\nelection_min_ms = 100\nelection_max_ms = 400\n";
    let loader = Loader::new().text("a.toml", file);
    assert_eq!(loader.clone().load().unwrap().timing.election_min_ms, 100);
    let loader = loader.variables([("DURACTOR_TIMING_ELECTION_MIN_MS", "110")]);
    assert_eq!(loader.clone().load().unwrap().timing.election_min_ms, 110);
    let config = loader.set("timing.election_min_ms", "120").load().unwrap();
    assert_eq!((config.timing.heartbeat_ms, config.timing.election_min_ms), (10, 120));
    assert_eq!(config.origin("timing.heartbeat_ms"), Some("a.toml"));
    let explained = config.explain();
    let lines = [
        "timing.heartbeat_ms = 10  # a.toml",
        "timing.election_min_ms = 120  # the flag --timing-election-min-ms",
        "node.number = 1  # default",
    ];
    assert_mentions(&explained, &lines);
}

#[test]
fn all_errors_are_reported_together() {
    let file =
        "[cluster]\nshards = 0\nnmae = \"x\"\n[node]\nnumber = \"-3\"\n[log]\nqueue_bytes = 1.5";
    let message = load_error(
        Loader::new()
            .text("a.toml", file)
            .variables([("DURACTOR_TIMING_HEARTBEAT_MS", "soon")])
            .set("net.listen", "nowhere")
            .file("/does/not/exist.toml"),
    );
    let lines = [
        "cluster.shards = 0 (a.toml): expected 1 to 1024",
        "cluster.nmae (a.toml): unknown key; did you mean cluster.name?",
        "node.number = -3 (a.toml): expected 1 to 2147483647",
        "log.queue_bytes = 1.5 (a.toml): expected",
        "timing.heartbeat_ms = soon (the variable DURACTOR_TIMING_HEARTBEAT_MS): expected 5 to",
        "net.listen = nowhere (the flag --net-listen): expected HOST:PORT",
        "/does/not/exist.toml",
    ];
    assert_mentions(&message, &lines);
}

/// A node must not look for a cluster while ignoring seeds that are set in a legacy way.
#[test]
fn legacy_seed_settings_are_rejected() {
    let message = load_error(
        Loader::new()
            .text("a.toml", "discovery.env = \"SEEDS\"")
            .variables([("DURACTOR_SEEDS", "n1:7400")]),
    );
    let unknown = "DURACTOR_SEEDS (the environment): this variable does not match any key";
    let advice = "set the seeds in discovery.seeds or DURACTOR_DISCOVERY_SEEDS";
    assert_mentions(&message, &[unknown, advice]);
}

#[test]
fn inconsistent_values_are_rejected() {
    let file = "[timing]\nheartbeat_ms = 100\nelection_min_ms = 200\nelection_max_ms = 200\n\
                [tls]\nca = \"ca.pem\"\n[net]\ninsecure = true\nlisten = \"0.0.0.0:1\"\n";
    let message = load_error(Loader::new().text("a.toml", file));
    let lines = [
        "timing.election_min_ms = 200 (a.toml): must be at least three heartbeats, 300 or more",
        "timing.election_max_ms = 200 (a.toml): must be more than timing.election_min_ms",
        "tls.ca, tls.cert and tls.key must be set together",
        "net.insecure = true",
        "net.advertise = 0.0.0.0:1",
    ];
    assert_mentions(&message, &lines);
}

/// One list element must not hold several comma-separated values.
#[test]
fn each_list_element_is_validated() {
    let two = "[discovery]\nseeds = [\"n1:7400,n2:7400\"]\n[node]\nroles = [\"web,db\"]\n";
    let message = load_error(Loader::new().text("a.toml", two));
    assert!(message.contains("discovery.seeds") && message.contains("node.roles"), "{message}");
    let config = Loader::new().text("a.toml", "discovery.seeds = [\"n1:1\", \"n2:1\"]").load();
    assert_eq!(config.unwrap().discovery.seeds, ["n1:1", "n2:1"]);
    let config = Loader::new().variables([("DURACTOR_DISCOVERY_SEEDS", "n1:1, n2:1")]).load();
    assert_eq!(config.unwrap().discovery.seeds, ["n1:1", "n2:1"]);
}

#[test]
fn invalid_toml_error_names_the_file() {
    let message = load_error(Loader::new().text("a.toml", "[node\nnumber = 1"));
    assert!(message.contains("a.toml") && message.contains("line 1"), "{message}");
    let message = load_error(Loader::new().text("a.toml", "node = 3"));
    assert!(message.contains("node (a.toml): this is a section"), "{message}");
}

#[test]
fn lists_parse_from_text_and_toml() {
    let config = Loader::new().set("discovery.seeds", "a:1, b:2").load().unwrap();
    assert_eq!(config.discovery.seeds, ["a:1", "b:2"]);
    let config = Loader::new().text("a.toml", "discovery.seeds = [\"c:3\"]").load().unwrap();
    assert_eq!(config.discovery.seeds, ["c:3"]);
}

const PEM: &str = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----";

#[test]
fn private_key_contents_are_never_shown() {
    let texts = [
        load_error(Loader::new().set("tls.key", PEM)),
        load_error(Loader::new().text("a.toml", format!("[tls]\nkey = '''{PEM}'''"))),
        load_error(Loader::new().text("a.toml", format!("[tls]\nkey = {PEM}"))),
        load_error(Loader::new().variables([("DURACTOR_TLS_KEY", PEM)])),
    ];
    let mut config = Config::default();
    config.tls.key = PEM.into();
    let shown =
        [format!("{config:?}"), format!("{:?}", config.tls), config.to_string(), config.explain()];
    for text in texts.iter().chain(&shown) {
        assert!(!text.contains("c2VjcmV0"), "{text}");
    }
}

#[test]
fn every_key_has_a_flag() {
    use clap::Parser;
    use duractor::config::{Flags, keys::KEYS};

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        node: Flags,
    }
    let help = <Cli as clap::CommandFactory>::command().render_long_help().to_string();
    for key in KEYS {
        assert!(help.contains(&format!("--{}", key.flag())), "{}", key.name);
    }
    let cli = Cli::parse_from(["x", "--node-number", "9", "--discovery-seeds", "a:1,b:2"]);
    let config = cli.node.apply(Loader::new()).load().unwrap();
    assert_eq!((config.node.number, config.discovery.seeds.len()), (9, 2));
}
