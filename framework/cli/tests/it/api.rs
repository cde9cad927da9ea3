//! The commands that use the admin API.

use std::collections::BTreeSet;

use axum::{
    extract::Request,
    middleware::{Next, from_fn},
};
use duractor_admin::build_info::{COMMIT, LONG_VERSION, VERSION};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    time::timeout,
};

use crate::prelude::*;

/// Each command, its exit code, and a part of what it prints for people, in the order of execution.
const COMMANDS: &[(&str, i32, &str)] = &[
    ("status", 0, "1 node failure"),
    ("nodes", 0, "LEADS"),
    ("shards", 0, "1, 2, 3"),
    ("versions", 0, "DURACTOR"),
    ("config show", 0, "timing.heartbeat_ms"),
    ("stats", 0, "COMMANDS/S"),
    ("metrics", 0, "# TYPE duractor_"),
    ("live", 0, "ok"),
    ("whoami", 0, "admin-token"),
    ("openapi", 0, "/readyz"),
    ("doctor", 7, "timing.join_timeout_ms is"),
    ("entities", 0, "notes"),
    ("entities schemas notes", 0, "text: string"),
    ("entities keys notes", 0, r"a b?c#%41\u{202e}"),
    ("entities show notes KEY", 0, "Newest event"),
    ("entities state notes KEY", 0, r"planted-payload\u001b[2J\u009b"),
    ("entities events notes KEY", 0, "planted-payload"),
    ("entities timeline notes KEY --newest", 0, "Noted"),
    ("entities state notes KEY --seq 0", 0, "after event 0"),
    ("query --kind notes --key KEY", 0, r"planted-payload\u001b"),
    ("query --timeline --key-prefix doom --since 2020-01-01", 0, "notes/doomed"),
    ("query --follow --count 2", 0, "notes/doomed"),
    ("query --after junk", 5, "invalid cursor"),
    ("export --kind notes --key KEY -o notes.jsonl", 0, "1 record"),
    ("import notes.jsonl", 0, "skipped 1 line"),
    ("quarantine", 0, "No entity is quarantined"),
    ("quarantine clear notes KEY --reason KEY", 0, "quarantined"),
    ("deliveries", 0, "No abandoned deliveries"),
    ("deliveries retry notes KEY --number 7", 5, "7"),
    ("deliveries discard notes KEY --yes", 0, "discarded: 0"),
    ("deliveries failing", 0, "No failing deliveries"),
    ("deliveries fail notes KEY 7 --yes", 5, "no pending delivery 7"),
    ("deliveries fail-reminder notes KEY soon --yes", 5, "no pending reminder"),
    ("calls", 0, "No pending calls"),
    ("calls retry notes KEY 7", 5, "no pending call 7"),
    ("calls fail notes KEY 7 --yes", 5, "no pending call 7"),
    ("workflows list", 0, "No runs"),
    ("workflows show notes KEY", 5, "is not a workflow"),
    ("workflows restart notes nobody --yes", 5, "nothing is stored"),
    ("workflows terminate notes KEY --yes", 5, "is not a workflow"),
    ("work", 0, "0 (original)"),
    ("work resume", 0, "were not paused"),
    ("entities commands notes", 0, "\"string\""),
    ("entities states notes --limit 1", 0, "planted-payload"),
    ("sql VALUES((SELECT(count(*))FROM[notes]))", 0, "1 row"),
    ("send notes Note \"x\" --to nobody --reason test", 5, "does not exist"),
    ("entity delete notes nobody", 5, "nothing is stored"),
    ("entity delete notes doomed", 0, "deleted notes/doomed"),
    ("entity erase notes nobody", 5, "nothing is stored"),
    ("entity erasure notes doomed", 5, "not been erased"),
    ("entity erase notes doomed", 0, "Deadline"),
    ("entity erasure notes doomed --wait 1m", 0, "complete"),
    ("entity show notes doomed", 5, "was erased"),
    ("entity delete notes doomed", 5, "was erased"),
    ("erasures", 0, "No erasure is pending"),
    ("tenants", 0, "default"),
    ("tenant erase nobody --yes --wait 1m", 0, "has no entities"),
    ("backup status", 0, "Backups are off"),
    ("backup create", 5, "set backup.url"),
    ("backup take-over --yes", 5, "set backup.url"),
    ("confirm-move", 2, "test copy"),
    ("confirm-move --yes", 0, "original"),
    ("tier clean", 2, "includes its original"),
    ("tier clean --dry-run", 5, "no tier.url"),
    ("site switchover --yes", 5, "site.name"),
    ("site promote --yes", 5, "site.name"),
    ("site follow west", 5, "site.name"),
    ("export --divergent", 5, "site.name"),
    ("projections", 0, "No projections"),
    ("projections pause counts", 5, "no projection"),
    ("projections resume counts", 5, "no projection"),
    ("projections reset counts --yes", 5, "no projection"),
    ("projections forget counts --version 1 --yes", 5, "no projection"),
    ("projections dead-letters counts", 5, "no projection"),
    ("projections retry-all counts", 5, "no projection"),
    ("projections retry counts notes KEY", 5, "no projection"),
    ("projections discard counts notes KEY --seq 1 --yes", 5, "no projection"),
    ("sources", 0, "No sources"),
    ("sources show deposits", 5, "no source"),
    ("sources pause deposits", 5, "no source"),
    ("sources resume deposits", 5, "no source"),
    ("sources seek deposits --to 7", 2, "--yes"),
    ("sources seek deposits --to latest --yes", 5, "no source"),
    ("sources dead-letters deposits", 5, "no source"),
    ("sources retry deposits --partition 0 --offset 7", 5, "no source"),
    ("sources discard deposits --yes", 5, "no source"),
    ("locks", 0, "1 of 1"),
    ("singletons", 0, "No singletons"),
    ("schedules", 0, "No schedules"),
    ("transactions", 0, "No open transactions"),
    ("log-level", 0, "set by the application"),
    ("log-level debug", 5, "node 1"),
    ("scrub start", 0, "node 3"),
    ("scrub", 0, "PASSES"),
    ("encryption", 0, "(unencrypted)"),
    ("encryption reload", 5, "encryption is off"),
    ("ready", 0, "ok"),
    ("rebalance pause", 0, "paused"),
    ("rebalance plan", 0, "suspended"),
    ("rebalance cancel", 0, "cancelled"),
    ("rebalance resume", 0, "resumed"),
    ("replication 1", 2, "--yes"),
    ("replication 3", 0, "factor is 3"),
    ("split", 0, "No shard"),
    ("split --advised --yes", 0, "No shard"),
    ("split 1", 2, "--yes"),
    ("split 99 --yes", 5, "99"),
    ("split 1 --yes", 0, "half of shard 1"),
    ("transfer 1 --clear", 0, "preferred leader"),
    ("drain 2 --reason new-disk", 0, "2, drained"),
    ("drain-status 2", 0, "new-disk"),
    ("resume 2", 0, "back in service"),
    ("decommission 9 --yes", 5, "9"),
    ("remove 2", 2, "--yes"),
    ("remove 2 --yes", 5, "stop it first"),
    ("skip-absent-voters 2 --yes", 0, "No shard was waiting"),
    ("history", 0, "new-disk"),
    ("audit list", 0, "/nodes/2/drain"),
    ("audit verify", 0, "intact"),
];

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_of_the_api_has_a_working_command() {
    let certs = tempfile::tempdir().unwrap();
    let mut nodes = cluster(certs.path(), &[("timing.join_timeout_ms", "77000")]).await;
    nodes[0].note(KEY, PAYLOAD).await;
    nodes[0].note("doomed", PAYLOAD).await;
    let guard = nodes[0].node.lock("report").unwrap().try_acquire(PATIENCE).await.unwrap();
    let used = mount_recording(&mut nodes[0]).await;
    let first = &nodes[0];

    let mut events = first.command("events --json --count 1").spawn().unwrap();
    let mut notes = BufReader::new(events.stderr.take().unwrap()).lines();
    timeout(PATIENCE, notes.next_line()).await.unwrap().unwrap().unwrap();
    // The last release's CLI lacks the newer commands, and needs a field that erasures have lost.
    let is_released = std::env::var_os("RELEASED_CLI").is_some();
    let check = async |command: &str, code, text: &str| {
        let ran = first.run(command).await;
        let is_unknown = ["unrecognized subcommand", "unexpected argument", "`missed_projections`"]
            .iter()
            .any(|it| ran.stderr.contains(it));
        if !(is_released && is_unknown) {
            ran.exits(code).says(text);
        }
    };
    for (command, code, text) in COMMANDS {
        check(command, *code, text).await;
    }

    let other = r#"{"kind":"other","subject":{"state":{"version":1}},"shape":{"root":"unit"}}"#;
    for (text, code, expected) in
        [(other, 7, "lacks its kind"), ("[package]", 5, "not a schema file")]
    {
        fs::write(first.dir.path().join("schemas.jsonl"), text).unwrap();
        check("rollback-check schemas.jsonl", code, expected).await;
    }

    drop(guard);
    check_diagnostics(first).await;
    nodes[2].kill().await;
    // The drain may have been too short to be observed, but this failure is always an event.
    let event = timeout(PATIENCE, events.wait_with_output()).await.unwrap().unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&event.stdout).unwrap()["cluster"], "shop");
    first.until(|status| status["nodes"][2]["up"] == false).await;
    first.run("doctor").await.exits(7).says("unreachable from node 1").says("not all nodes are up");
    first.run("audit verify").await.exits(7).says("not verified");
    first.run("scrub start").await.exits(6).says("not confirmed by node 3");
    first.run("problems").await.exits(0).says("unreachable");

    let document = first.run("openapi").await.json();
    let paths = document["paths"].as_object().unwrap().iter();
    let operations = paths.flat_map(|(path, item)| {
        item.as_object().unwrap().keys().map(move |method| format!("{method} /admin{path}"))
    });
    let unused: Vec<_> = operations
        // These need a second site, so `sites.rs` tests them.
        .filter(|it| !it.contains("/site/verification") && !it.ends_with("/site/peer"))
        .filter(|it| !used.lock().unwrap().iter().any(|request| is_call_of(it, request)))
        .collect();
    assert!(is_released || unused.is_empty(), "no command uses {unused:?}");

    check_bundle(first).await;
    join_all(nodes[..2].iter().map(Served::kill)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_and_metrics_name_the_build() {
    let served = standalone(&[]).await;
    for command in ["--version", "status", "versions"] {
        served.run(command).await.exits(0).says(LONG_VERSION);
    }
    let commit = COMMIT.map(|commit| format!("commit=\"{commit}\",")).unwrap_or_default();
    let labels = format!("version=\"{VERSION}\",{commit}application_version=");
    served.run("metrics").await.exits(0).says(&labels);
    served.kill().await;
}

fn is_call_of(operation: &str, request: &str) -> bool {
    let (expected, found) = (operation.split('/'), request.split('/'));
    expected.clone().count() == found.clone().count()
        && expected
            .zip(found)
            .all(|(expected, found)| expected == found || expected.starts_with('{'))
}

/// Mounts the node's routes under `/admin` in another server, which records those that are used.
async fn mount_recording(served: &mut Served) -> Arc<Mutex<BTreeSet<String>>> {
    let used = Arc::new(Mutex::new(BTreeSet::new()));
    let recorded = used.clone();
    let record = move |request: Request, next: Next| {
        let method = request.method().as_str().to_lowercase();
        recorded.lock().unwrap().insert(format!("{method} {}", request.uri().path()));
        next.run(request)
    };
    let app = axum::Router::new().nest("/admin", served.admin.router()).layer(from_fn(record));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    served.address = format!("http://{}/admin/", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, app).into_future());
    used
}

async fn check_diagnostics(served: &Served) {
    let report = served.run("doctor --json").await.exits(7).json();
    let nodes = report["diagnostics"]["nodes"].as_array().unwrap();
    assert_eq!(nodes.len(), 3);
    for node in nodes {
        let certificates = node["certificates"].as_array().unwrap();
        let [own, _ca] = &certificates[..] else { panic!("{node}") };
        let lifetime_ms =
            own["not_after_ms"].as_u64().unwrap() - own["not_before_ms"].as_u64().unwrap();
        assert_eq!(lifetime_ms, (24 * 60 + 5) * 60_000);
        for measured in ["/clock/ahead_ms", "/disk/free_bytes", "/fsync_us", "/open_files"] {
            assert!(node.pointer(measured).is_some_and(Value::is_number), "{measured}: {node}");
        }
    }
    assert!(!served.data().join("log/fsync-probe.tmp").exists());
}

async fn check_bundle(served: &Served) {
    // The bundle has only the audit log's last entries.
    served.run("quarantine clear notes KEY").await;
    served.run(&format!("scrub start --reason {TOKEN}")).await.exits(6);
    served.run("support-bundle -o bundle.tar").await.exits(0);
    served.run("support-bundle -o bundle.tar").await.exits(1).says("exists");
    let bytes = fs::read(served.dir.path().join("bundle.tar")).unwrap();
    let mut archive = tar::Archive::new(&bytes[..]);
    let name = |entry: tar::Entry<_>| entry.path().unwrap().file_name().unwrap().to_owned();
    let names: Vec<_> = archive.entries().unwrap().map(|entry| name(entry.unwrap())).collect();
    for expected in ["status.json", "config.json", "audit.json", "doctor.json", "metrics.txt"] {
        assert!(names.iter().any(|name| name == expected), "{expected}: {names:?}");
    }
    let text = String::from_utf8_lossy(&bytes);
    assert!(text.contains("entities/notes/<redacted>/release") && text.contains("new-disk"));
    // The token, the key and the payload all begin with this.
    assert_eq!(text.find("planted-").map(|at| &text[at - 100..at + 100]), None);
}

// The status names a quarantined entity among its problems, which put its key into the bundle.
#[tokio::test(flavor = "multi_thread")]
async fn quarantined_keys_are_listed_but_not_bundled() {
    let served = standalone(&[]).await;
    for (key, file) in [(KEY, "one.tar"), ("planted-second", "two.tar")] {
        served.quarantine(key).await;
        served.run("status").await.exits(0).says("notes/planted-");
        served.run(&format!("support-bundle -o {file}")).await.exits(0);
        let bytes = fs::read(served.dir.path().join(file)).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        assert!(text.contains("notes/<redacted>") && !text.contains("planted-"), "{text}");
    }
    served.run("quarantine list").await.exits(0).says(r"#%41\u{202e}").says("Unknown");
    served.run("quarantine clear notes KEY --json").await.exits(0).says(r#""released":true"#);
    served.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quarantined_entity_is_deleted() {
    let served = standalone(&[]).await;
    served.quarantine(KEY).await;
    served.run("entity delete notes KEY").await.exits(0).says("deleted notes/");
    served.run("entity delete notes KEY").await.exits(0).says("already deleted");
    assert_eq!(served.run("entities keys notes").await.exits(0).stdout, "");
    assert_eq!(served.note(KEY, PAYLOAD).await, 1);
    served.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn json_keeps_untrusted_text_and_lists_are_paged() {
    let served = standalone(&[]).await;
    for key in [KEY, "..", "-x"] {
        served.note(key, PAYLOAD).await;
    }
    let arguments = format!("--at http://{} status --json", served.address);
    let status = run(served.dir.path(), &arguments).await.exits(0).json();
    assert!(is_healthy(&status), "{status}");
    for (argument, key) in [("KEY", KEY), ("..", ".."), ("-- -x", "-x")] {
        let page = served.run(&format!("--json entities events notes {argument}")).await;
        let page = page.exits(0).json();
        assert_eq!(page["key"], key);
        assert_eq!(page["events"][0]["payload"], json!({ "text": PAYLOAD }));
    }
    served.run("entities keys notes --limit 2").await.exits(0).says("--after");
    let pages = served.run("entities keys notes --limit 1 --all --json").await.json_lines();
    assert_eq!(pages.iter().flat_map(|page| page["keys"].as_array().unwrap()).count(), 3);
    assert_eq!(served.run("entities keys notes --limit 1 --all").await.stdout.lines().count(), 3);
    served.run("entities show KEY KEY").await.exits(5);
    served.run("entities show KEY KEY --json").await.exits(5);

    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    assert_eq!(finish(served.command("config show").stdout(writer)).await.exits(0).stderr, "");
    served.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_verify_reads_every_page_and_finds_tampering() {
    let served = standalone(&[("admin.max_page", "3")]).await;
    served.run("audit verify data").await.exits(0).says("intact");
    for reason in ["first", "second", "third"] {
        served.run(&format!("scrub start --reason {reason}")).await.exits(0);
    }
    let verdict = served.run("audit verify --json").await.exits(0).json()[0].take();
    assert_eq!(verdict["entries"], 6);
    served.run("audit list data").await.exits(0).says("second");

    let file = served.data().join("admin-audit.jsonl");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("third", "other")).unwrap();
    for command in ["audit verify", "audit verify data", "audit verify data/admin-audit.jsonl"] {
        served.run(command).await.exits(7).says("entry 5 was changed");
    }
    fs::write(&file, text.split_inclusive('\n').take(4).collect::<String>()).unwrap();
    served.run("audit verify").await.exits(7).says("truncated");
    let head = verdict["head"].as_str().unwrap();
    served.run(&format!("audit verify data --head {head}")).await.exits(7).says("no entry has");
    served.run("audit verify .").await.exits(1);
    served.kill().await;
}
