//! Tests of each finding, as changes to a healthy cluster of three nodes.

use serde_json::{Value, json};

use super::{
    checks::{Check, Finding, Severity, Severity::*, examine},
    copies,
    coverage::unmeasured,
};

const HOUR: u64 = 3_600_000;
const NOW: u64 = 100_000 * HOUR;
const GIB: u64 = 1 << 30;

fn healthy() -> Value {
    let member = |node| {
        json!({ "node": node, "member": "", "address": "", "phase": "joined", "up": true,
            "zone": "", "roles": [], "version": "", "leads": 0, "replicas": 1, "ready": true,
            "disk": "ok" })
    };
    let measured = |node| {
        let peers = (1..=3).filter(|peer| *peer != node);
        let peers = peers.map(|peer| json!({ "node": peer, "address": "a:1", "up": true }));
        json!({ "node": node, "at_ms": NOW, "clock": { "ahead_ms": 0, "round_trip_ms": 2 },
            "peers": peers.collect::<Vec<_>>(), "certificates": [],
            "disk": { "free_bytes": 50 * GIB, "total_bytes": 100 * GIB, "segment_bytes": 64 << 20 },
            "fsync_us": 2_000, "file_limit": 65_536, "open_files": 100,
            "timings": { "timing.heartbeat_ms": 50 }, "errors": [], "logged": [] })
    };
    let (members, measured) = ([1, 2, 3].map(member), [1, 2, 3].map(measured));
    json!({
        "status": { "cluster": "shop", "cluster_id": "1", "node": 1, "at_ms": NOW,
            "health": "healthy", "revision": 1, "replication": 3, "failures_survived": 1,
            "nodes": members, "problems": [], "witness": null,
            "shards": [{ "shard": 0, "leader": 1, "term": 1, "replicas": [] }] },
        "nodes": measured,
        "unreachable": [],
    })
}

fn findings(changes: &[(&str, Value)]) -> Vec<Finding> {
    let mut all = healthy();
    for (pointer, value) in changes {
        *all.pointer_mut(pointer).expect(pointer) = value.clone();
    }
    let status = serde_json::from_value(all["status"].take()).expect("a status");
    examine(&status, &serde_json::from_value(all).expect("measurements"))
}

#[track_caller]
fn assert_fine(changes: &[(&str, Value)]) {
    let found = findings(changes);
    assert!(found.is_empty(), "{found:?}");
}

/// Asserts that there is exactly one finding, and that its message or remedy contains `text`.
#[track_caller]
fn assert_finds(changes: &[(&str, Value)], expected: (Check, Severity, Option<u32>), text: &str) {
    let found = findings(changes);
    let [it] = &found[..] else { panic!("{found:?}") };
    assert_eq!((it.check, it.severity, it.node), expected, "{it:?}");
    assert!(it.message.contains(text) || it.remedy.contains(text), "{it:?}");
}

#[test]
fn healthy_cluster_has_no_findings() {
    assert_fine(&[]);
}

#[test]
fn broken_link_is_told_from_stopped_node() {
    let cut = ("/nodes/0/peers/1/up", json!(false));
    let expected = (Check::Reachability, Error, Some(3));
    assert_finds(std::slice::from_ref(&cut), expected, "it is running");

    let two = ("/nodes", json!(healthy()["nodes"].as_array().unwrap()[..2]));
    let silent = ("/unreachable", json!([{ "node": 3, "message": "timed out" }]));
    let changes = [two, silent, cut, ("/nodes/1/peers/1/up", json!(false))];
    assert_finds(&changes, expected, "start it");
    assert_finds(&changes[..2], (Check::Reachability, Warning, Some(3)), "timed out");

    let advises_removal = |leader: Value| {
        let changes = [&changes[..], &[("/status/shards/0/leader", leader)]].concat();
        findings(&changes).iter().any(|it| it.remedy.contains("duractor remove"))
    };
    assert!(advises_removal(json!(1)) && !advises_removal(Value::Null));
}

#[test]
fn skew_is_blamed_on_the_odd_clock_and_allows_for_round_trips() {
    let clock = |ahead_ms: i64, trip: u64| json!({ "ahead_ms": ahead_ms, "round_trip_ms": trip });
    let expected = (Check::ClockSkew, Warning, Some(2));
    assert_finds(&[("/nodes/1/clock", clock(900, 2))], expected, "900 ms ahead");
    assert_fine(&[("/nodes/1/clock", clock(900, 1_000))]);
    let others = [("/nodes/1/clock", clock(60_000, 2)), ("/nodes/2/clock", clock(60_001, 2))];
    assert_finds(&others, (Check::ClockSkew, Error, Some(1)), "60 s behind");
}

#[test]
fn expiry_is_judged_by_the_lifetime() {
    let valid = |from: u64, until: u64| {
        let it = json!({ "setting": "tls.cert", "not_before_ms": from, "not_after_ms": until });
        [("/nodes/0/certificates", json!([it]))]
    };
    let expected = |severity| (Check::Certificates, severity, Some(1));
    assert_fine(&valid(NOW - 12 * HOUR, NOW + 12 * HOUR));
    assert_fine(&valid(0, NOW + 1_000 * HOUR));
    assert_finds(&valid(NOW - 21 * HOUR, NOW + 3 * HOUR), expected(Warning), "expires in 3 h");
    assert_finds(&valid(0, NOW + 240 * HOUR), expected(Warning), "expires in 10 days");
    assert_finds(&valid(0, NOW - 1), expected(Error), "expired");
    assert_finds(&valid(NOW + HOUR, NOW + 9 * HOUR), expected(Error), "not valid before");
}

#[test]
fn scarce_resources_are_found() {
    for (field, value, check, severity, text) in [
        ("disk/free_bytes", 9 * GIB, Check::DiskSpace, Warning, "9.0 GiB of 100.0 GiB"),
        ("disk/free_bytes", GIB / 8, Check::DiskSpace, Error, "128.0 MiB"),
        ("fsync_us", 40_000, Check::FsyncSpeed, Warning, "40 ms"),
        ("fsync_us", 900_000, Check::FsyncSpeed, Error, "900 ms"),
        ("file_limit", 1024, Check::FileLimit, Warning, "only 1024"),
        ("open_files", 60_000, Check::FileLimit, Error, "60000 open"),
    ] {
        let pointer = format!("/nodes/2/{field}");
        assert_finds(&[(&pointer, json!(value))], (check, severity, Some(3)), text);
    }
}

#[test]
fn differing_timings_are_listed() {
    let changes = [("/nodes/1/timings/timing.heartbeat_ms", json!(80))];
    assert_finds(&changes, (Check::Timings, Warning, None), "50 on node 1, 80 on node 2");
}

#[test]
fn missing_failure_tolerance_names_its_cause() {
    let two = json!(healthy()["status"]["nodes"].as_array().unwrap()[..2]);
    for (change, text) in [
        (("/status/cluster_id", Value::Null), "standalone"),
        (("/status/nodes", two), "only 2 nodes"),
        (("/status/replication", json!(2)), "duractor replication 3"),
        (("/status/nodes/1/up", json!(false)), "not all nodes are up"),
        (("/status/revision", json!(2)), "too few replicas"),
    ] {
        let changes = [change, ("/status/failures_survived", json!(0))];
        assert_finds(&changes, (Check::FailureTolerance, Warning, None), text);
    }
}

#[test]
fn two_nodes_with_a_witness_are_not_told_to_add_a_third() {
    let two = json!(healthy()["status"]["nodes"].as_array().unwrap()[..2]);
    for (single_copy, text) in [(true, "only one copy"), (false, "reach the same witness")] {
        let witness = json!({ "single_copy": single_copy, "reachable": true, "protected": false });
        let changes = [
            ("/status/nodes", two.clone()),
            ("/status/witness", witness),
            ("/status/failures_survived", json!(0)),
        ];
        assert_finds(&changes, (Check::FailureTolerance, Warning, None), text);
    }
}

#[test]
fn takeover_needs_no_forced_cluster() {
    let witness =
        json!({ "single_copy": false, "reachable": true, "protected": false, "taking_over": true });
    let changes = [("/status/shards/0/leader", Value::Null), ("/status/witness", witness)];
    assert_finds(&changes, (Check::Health, Error, None), "wait for the takeover");
}

#[test]
fn known_problems_are_not_hidden() {
    let leaderless = [("/status/shards/0/leader", Value::Null)];
    assert_finds(&leaderless, (Check::Health, Error, None), "no leader: 0");
    let reported = [("/status/problems", json!([{ "node": 2, "message": "damage" }]))];
    assert_finds(&reported, (Check::Health, Warning, Some(2)), "damage");
    let failed = [("/nodes/1/errors", json!(["read-only"]))];
    assert_finds(&failed, (Check::Health, Warning, Some(2)), "read-only");
    let unready = [("/status/nodes/1/ready", json!(false))];
    assert_finds(&unready, (Check::Health, Warning, Some(2)), "not ready");
}

#[test]
fn full_disk_is_an_error_whatever_the_file_system_reports() {
    let full = ("/status/nodes/1/disk", json!("full"));
    assert_finds(std::slice::from_ref(&full), (Check::DiskSpace, Error, Some(2)), "is full");
    let found = findings(&[full, ("/status/failures_survived", json!(0))]);
    assert!(found[1].message.contains("a full disk"), "{found:?}");
}

#[test]
fn what_was_not_measured_is_skipped() {
    let skipped = |pointer: &str, value| {
        let mut all = healthy();
        *all.pointer_mut(pointer).expect(pointer) = value;
        let mut skipped = unmeasured(&serde_json::from_value(all).expect("measurements"));
        // These nodes have no certificates.
        skipped.retain(|it| it.check != Check::Certificates);
        skipped.into_iter().map(|it| (it.check, it.message)).collect::<Vec<_>>()
    };
    for (field, value, check) in [
        ("clock", Value::Null, Check::ClockSkew),
        ("clock/round_trip_ms", json!(1_500), Check::ClockSkew),
        ("disk", Value::Null, Check::DiskSpace),
        ("fsync_us", Value::Null, Check::FsyncSpeed),
        ("open_files", Value::Null, Check::FileLimit),
    ] {
        let expected = [(check, "no data from node 2".to_owned())];
        assert_eq!(skipped(&format!("/nodes/1/{field}"), value), expected);
    }
    assert_eq!(skipped("/unreachable", json!([{ "node": 4, "message": "" }])).len(), 6);
}

/// Returns the messages for a healthy value in which one field is changed.
fn messages(
    mut it: Value,
    (field, value): (&str, Value),
    judge: fn(Value) -> Vec<Finding>,
) -> String {
    it[field] = value;
    judge(it).into_iter().map(|finding| finding.message).collect()
}

#[test]
fn backups_that_fail_lag_or_restore_nothing_are_reported() {
    let ranges = [json!({ "from_ms": 0, "to_ms": NOW - 1_000, "lineage": 0 })];
    let healthy =
        json!({ "active": true, "now_ms": NOW, "fulls": [], "ranges": ranges, "problems": [] });
    let judge = |it| copies::backups(serde_json::from_value(it).expect("backups"));
    let found = |field, value| messages(healthy.clone(), (field, value), judge);
    assert_eq!(found("active", json!(true)), "");
    assert_eq!(found("problems", json!(["no bucket"])), "no bucket");
    assert!(found("now_ms", json!(NOW + HOUR)).contains("newest restore point"));
    assert!(found("ranges", json!([])).contains("nothing can be restored"));
    assert!(found("active", json!(false)).contains("not writing"));
}

#[test]
fn sites_that_lag_differ_or_do_not_respond_are_reported() {
    let peers = |role: Value| json!([{ "name": "east", "role": role }]);
    let healthy = json!({ "name": "west", "role": "standby", "lag_ms": HOUR, "events": 0,
        "peers": peers(json!("primary")), "problems": [] });
    let judge = |it| copies::sites(serde_json::from_value(it).expect("a site"), HOUR);
    let found = |field, value| messages(healthy.clone(), (field, value), judge);
    assert_eq!(found("events", json!(1)), "");
    let differs = json!({ "entities": 1, "complete": false, "mismatch": "order/1" });
    for (field, value, text) in [
        ("lag_ms", json!(2 * HOUR), "behind"),
        ("lag_ms", Value::Null, "first copy"),
        ("role", json!("primary"), "east is a primary too"),
        ("role", json!("paused"), "paused"),
        ("role", json!("fenced"), "this one is fenced"),
        ("peers", peers(Value::Null), "east does not respond"),
        ("verification", differs, "order/1"),
    ] {
        assert!(found(field, value).contains(text), "{text}");
    }
}

fn parsed<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("a reply")
}

fn graded(findings: impl IntoIterator<Item = Finding>) -> Vec<(Severity, String)> {
    findings.into_iter().map(|it| (it.severity, it.message)).collect()
}

#[test]
fn logged_errors_are_reported_for_longer_than_warnings() {
    let line =
        |error, age_ms| json!({ "error": error, "message": "m", "count": 2, "age_ms": age_ms });
    let mut node = healthy()["nodes"][0].take();
    node["logged"] = json!([line(true, 300_000), line(true, 700_000), line(false, 300_000)]);
    let expected = "node 1 logged 5 min ago (2 times in all): m".to_owned();
    assert_eq!(graded(super::load::logged(&parsed(node), u64::MAX)), [(Severity::Error, expected)]);
}

#[test]
fn restart_explains_earlier_warnings_but_no_error() {
    let line =
        |error, age_ms| json!({ "error": error, "message": "m", "count": 1, "age_ms": age_ms });
    let mut nodes = healthy()["nodes"].take();
    let mut solved = line(false, 1_000);
    solved["message"] = json!("cluster problem detected");
    nodes[0]["logged"] = json!([line(true, 9_000), line(false, 9_000), line(false, 2_000), solved]);
    (nodes[0]["ready_for_ms"], nodes[2]["ready_for_ms"]) = (json!(HOUR), json!(5_000));
    let nodes: Vec<_> = parsed(nodes);
    let found = graded(super::load::logged(&nodes[0], super::load::since_restart_ms(&nodes)));
    let logged = |age| format!("node 1 logged {age} s ago (1 time in all): m");
    assert_eq!(found, [(Error, logged(9)), (Warning, logged(2))]);
}

#[test]
fn disk_that_will_be_full_within_a_day_is_reported_with_its_contents() {
    let found = |full_in_ms: u64| {
        let space = json!([{ "name": "log", "bytes": 2048 }]);
        let machine =
            json!({ "node": 2, "readings": [], "space": space, "full_in_ms": full_in_ms });
        graded(super::load::machine(&parsed(machine)))
    };
    let expected = "node 2's disk will be full in 5 h; it holds log 2.0 KiB".to_owned();
    assert_eq!(found(5 * 3_600_000), [(Severity::Warning, expected)]);
    assert_eq!((found(60_000)[0].0, found(30 * 3_600_000).len()), (Severity::Error, 0));
}

#[test]
fn background_work_is_reported_once_it_is_a_minute_late() {
    let found = |ms: u64| {
        let projection = json!({ "name": "totals", "version": 1, "phase": "active", "paused": false,
            "local": false, "kinds": [], "lag_events": 1, "lag_ms": ms, "parked": 0, "workers": [],
            "missing_workers": 0 });
        let mut node = healthy()["nodes"][0].take();
        node["failing_activities"] = json!({ "Charge": ms });
        let projections =
            super::background::projections(parsed(json!({ "projections": [projection] })));
        let found = graded(projections.into_iter().chain(super::background::calls(&parsed(node))));
        found.into_iter().map(|(_, message)| message).collect::<Vec<_>>()
    };
    let expected = [
        "version 1 of totals is 2 min behind",
        "a call to Charge has been failing for 2 min on node 1",
    ];
    assert_eq!(found(120_000), expected);
    assert!(found(59_000).is_empty());
}

#[test]
fn occurrence_that_holds_up_its_schedule_is_reported() {
    let found = |next_ms: u64| {
        let schedule = json!({
            "name": "bills", "pattern": "0 * * * *", "shard": 0, "node": 1, "last_failed": false,
            "running_ms": next_ms - HOUR, "next_ms": next_ms,
        });
        let all = json!({ "schedules": [schedule], "unreachable": [] });
        super::background::schedules(serde_json::from_value(all).unwrap(), NOW).len()
    };
    assert_eq!((found(NOW + 1), found(NOW - HOUR)), (0, 1));
}
