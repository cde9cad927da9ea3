//! Tests of commands, authorization and errors.

use std::{io, time::Duration};

use axum::body::Body;
use duractor::{
    Seq,
    client::Client,
    cluster::Cluster,
    config::{Loader, TenantsSection},
    entities::Metadata,
    link::dev::DevCa,
    prelude::*,
    storage::Env,
    tenant::Tenant,
};
use duractor_gateway::{Access, Denied, Gateway, Limits};
use futures_util::{StreamExt, future::join_all, stream};
use serde_json::json;

use crate::common::*;

const KEY: &[(&str, &str)] = &[("idempotency-key", "one")];

fn adder(node: &Node) -> Gateway {
    Gateway::new(node.clone(), allow).command::<Counter, Add>().command::<Counter, Get>()
}

#[tokio::test]
async fn only_listed_operations_are_exposed() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let api = Api::serve(Gateway::new(node.clone(), allow).command::<Counter, Get>()).await;
    assert_eq!(api.post("/counter/a/Get", &[], "").await.json, 0);
    for path in ["/counter/a/Add", "/other/a/Get", "/counter/a", "/counter/a/Get/more"] {
        assert_eq!(api.post(path, &[], "1").await.rejection(), (404, "not-found"), "{path}");
    }
    for path in ["/counter/a/events", "/counter/a/state"] {
        assert_eq!(api.get(path).await.rejection(), (404, "not-found"), "{path}");
    }
    let wrong = api.get("/counter/a/Get").await;
    assert_eq!(wrong.rejection(), (405, "method-not-allowed"));
    assert_eq!(wrong.headers["allow"], "POST");
}

#[tokio::test]
async fn invalid_listing_is_an_error() {
    #[derive(Command)]
    #[command(reply = ())]
    struct Unlisted;

    handler!(Counter, Unlisted, |_, _, _| Effect::reply(()));

    let (node, _dir) = node(EntitySettings::default()).await;
    let error = |gateway: Gateway| gateway.into_router().unwrap_err().to_string();
    assert!(error(adder(&node).command::<Counter, Add>()).contains("already exposed"));
    assert!(error(adder(&node).command::<Counter, Unlisted>()).contains("`Commands`"));
    let dir = tempfile::tempdir().unwrap();
    let empty = Node::builder(dir.path()).start().await.unwrap();
    let expected =
        r#"cannot expose "Add" of kind "counter": the kind is not registered on the node"#;
    assert_eq!(error(adder(&empty)), expected);
}

#[tokio::test]
async fn idempotency_key_makes_a_command_take_effect_once() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let api = Api::serve(adder(&node)).await;
    assert_eq!(api.post("/counter/a%2Fb/Add", KEY, "5").await.json, 5);
    assert_eq!(api.post("/counter/a%2Fb/Add", &[], "1").await.json, 6);
    assert_eq!(api.post("/counter/a%2Fb/Add", KEY, "5").await.json, 5);
    let reused = api.post("/counter/a%2Fb/Get", KEY, "{}").await;
    assert_eq!(reused.rejection(), (422, "idempotency-key-reused"));
    assert_eq!(node.entity::<Counter>("a/b").unwrap().ask(Get).await.unwrap(), 6);
}

#[tokio::test]
async fn idempotency_key_is_rejected_if_it_would_be_ignored() {
    let (node, _dir) = node(EntitySettings::default().dedup_count(0)).await;
    let api = Api::serve(adder(&node)).await;
    assert_eq!(api.post("/counter/a/Add", KEY, "5").await.rejection(), (400, "bad-request"));
    assert_eq!(api.post("/counter/a/Add", &[], "1").await.json, 1);
}

#[tokio::test]
async fn hook_sees_the_caller_tenant_key_and_command() {
    async fn authorize(access: Access) -> Result<Metadata, Denied> {
        let user = access.caller.headers.get("user").ok_or(Denied::Unauthenticated)?;
        let user = user.to_str().map_err(|_| Denied::Unauthenticated)?;
        let is_own = access.tenant.as_str() == "acme" && access.key == user;
        if !is_own || access.command::<Add>().is_some_and(|Add(by)| by > 10) {
            return Err(Denied::Forbidden);
        }
        Metadata::new().with("user", user).map_err(|_| Denied::Forbidden)
    }

    let (node, _dir) = node(EntitySettings::default()).await;
    let gateway = Gateway::new(node.clone(), authorize).tenants();
    let api = Api::serve(gateway.command::<Counter, Add>().events::<Counter>()).await;
    let ada = [("user", "ada"), ("x-tenant", "acme")];
    let anonymous = api.post("/counter/ada/Add", &ada[1..], "1").await;
    assert_eq!(anonymous.rejection(), (401, "unauthenticated"));
    assert_eq!(anonymous.headers["www-authenticate"], "Bearer");
    assert_eq!(api.get("/counter/ada/events").await.rejection(), (401, "unauthenticated"));
    for (key, headers, by) in
        [("bob", &ada[..], "1"), ("ada", &ada[..1], "1"), ("ada", &ada[..], "\"11\"")]
    {
        let reply = api.post(&format!("/counter/{key}/Add"), headers, by).await;
        assert_eq!(reply.rejection(), (403, "forbidden"), "{key} {headers:?} {by}");
    }
    assert_eq!(api.post("/counter/ada/Add", &ada, "10").await.json, 10);
    let counter = node.tenant(Tenant::new("acme").unwrap()).entity::<Counter>("ada").unwrap();
    let history = counter.history_with_metadata(Seq(1), 10).await.unwrap();
    let users: Vec<_> = history.iter().map(|(_, metadata)| metadata.get("user")).collect();
    assert_eq!(users, [Some("ada")]);

    node.set_tenant_limits(&TenantsSection::per_second(1));
    let replies = join_all((0..20).map(|_| api.post("/counter/ada/Add", &ada, "0"))).await;
    assert!(
        replies
            .iter()
            .any(|it| it.status != 200 && it.problem() == (429, "rate-limited", false, true))
    );
}

#[tokio::test]
async fn values_keep_their_json_form() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let api = Api::serve(adder(&node).command::<Counter, Echo>().command::<Counter, Note>()).await;
    let trees = json!([
        "Leaf",
        { "Branch": [{ "Branch": [] }, { "Host": { "V4": [127, 0, 0, 1] } }] },
        { "Fruit": { "grams": "NaN", "seeds": u128::MAX.to_string(), "name": null } },
        { "Grid": [[[1, 2], "x"]] },
    ]);
    assert_eq!(api.post("/counter/a/Echo", &[], &trees.to_string()).await.json, trees);
    let note = api.post("/counter/a/Note", &[], r#" {"details": {"a": [1.5]}} "#).await;
    assert_eq!(note.json, json!([{ "a": [1.5] }, null]));
    let wrong = api.post("/counter/a/Note", &[], r#"{"details": 1, "rank": 256}"#).await;
    assert_eq!(wrong.rejection(), (422, "invalid-body"));
}

#[tokio::test]
async fn bad_input_is_rejected_without_effect() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let limits = Limits::default().body_bytes(100).depth(3);
    let api = Api::serve(adder(&node).command::<Counter, Echo>().limits(limits)).await;
    let add = async |headers: &[(&str, &str)], body: &str| {
        api.post("/counter/a/Add", headers, body).await
    };
    for body in ["", "[1]", "1.5", "9223372036854775808", "null"] {
        assert_eq!(add(&[], body).await.rejection(), (422, "invalid-body"), "{body}");
    }
    assert_eq!(add(&[], "1,2").await.rejection(), (400, "bad-request"));
    assert_eq!(add(&[], &format!("{:101}", 1)).await.rejection(), (413, "too-large"));
    let long = "k".repeat(300);
    for headers in [vec![("x-tenant", "acme")], vec![("idempotency-key", &*long)], KEY.repeat(2)] {
        assert_eq!(add(&headers, "1").await.rejection(), (400, "bad-request"), "{headers:?}");
    }
    for key in [&*long, "%FF", "acme%1Fa"] {
        let reply = api.post(&format!("/counter/{key}/Add"), &[], "1").await;
        assert_eq!(reply.rejection(), (400, "bad-request"), "{key}");
    }
    let form = api.request("POST", "/counter/a/Add", &[("content-type", "text/plain")], "1".into());
    assert_eq!(form.await.rejection(), (415, "not-json"));
    assert_eq!(api.post("/counter/a/Echo", &[], r#"[{"Branch":[]}]"#).await.status, 200);
    let deep = api.post("/counter/a/Echo", &[], r#"[{"Branch":[{"Branch":[]}]}]"#).await;
    assert_eq!(deep.rejection(), (422, "invalid-body"));
    assert_eq!(add(&[], &format!("{:100}", 1)).await.json, 1);
}

#[tokio::test]
async fn empty_request_needs_no_content_type_unless_another_site_sends_it() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let api = Api::serve(adder(&node)).await;
    let origin = ("origin", "http://127.0.0.1");
    for (headers, body, status) in [
        (vec![], "", 200),
        (vec![origin, ("sec-fetch-site", "same-origin")], "", 200),
        (vec![origin, ("content-type", "application/json")], "", 200),
        (vec![], "{}", 415),
        (vec![origin], "", 415),
        (vec![origin, ("sec-fetch-site", "same-site")], "", 415),
        (vec![("sec-fetch-site", "cross-site")], "", 415),
        (vec![("content-type", "application/x-www-form-urlencoded")], "", 415),
    ] {
        let reply = api.request("POST", "/counter/a/Get", &headers, body.into()).await;
        assert_eq!(reply.status, status, "{headers:?} {body}");
    }
    let paths = &api.get("/openapi.json").await.json["paths"];
    for (path, is_required) in [("/counter/{key}/Get", false), ("/counter/{key}/Add", true)] {
        assert_eq!(paths[path]["post"]["requestBody"]["required"], is_required);
    }
}

#[tokio::test]
async fn errors_say_whether_the_command_may_have_taken_effect() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let limits = Limits::default().timeout(Duration::from_secs(1));
    let hasty = Api::serve(adder(&node).command::<Counter, Hang>().limits(limits)).await;
    // An entity that is in memory takes a command before it can expire.
    node.entity::<Counter>("a").unwrap().ask(Get).timeout(PATIENCE).await.unwrap();
    let endless = Body::from_stream(stream::iter([io::Result::Ok("1")]).chain(stream::pending()));
    let (with_key, without, slow) = tokio::join!(
        hasty.post("/counter/a/Hang", KEY, ""),
        hasty.post("/counter/a/Hang", &[], ""),
        hasty.request("POST", "/counter/a/Add", &[("content-type", "application/json")], endless),
    );
    assert_eq!(with_key.problem(), (503, "outcome-unknown", true, true));
    assert_eq!(without.problem(), (503, "outcome-unknown", true, false));
    assert_eq!(slow.problem(), (408, "body-timeout", false, true));

    let api = Api::serve(adder(&node).command::<Counter, Panic>()).await;
    let crashed = api.post("/counter/d/panic%20now%2F%7Bx%7D", &[], "").await;
    assert_eq!(crashed.rejection(), (500, "internal"));
    assert!(!crashed.json.to_string().contains("secret"));
    assert_eq!(api.post("/counter/e/Add", &[], "1").await.json, 1);
    node.entity::<Counter>("e").unwrap().erase().await.unwrap();
    assert_eq!(api.post("/counter/e/Add", &[], "1").await.rejection(), (410, "erased"));
    node.shutdown().await;
    let stopped = api.post("/counter/f/Add", &[], "1").await;
    assert_eq!(stopped.problem(), (503, "unavailable", false, true));
}

#[tokio::test]
async fn gateway_works_over_a_client() {
    let dir = tempfile::tempdir().unwrap();
    let ca = DevCa::create(dir.path().join("ca"), "test").unwrap();
    let settings = |files: duractor::link::TlsFiles| {
        Loader::new()
            .set("cluster.name", "test")
            .set("net.listen", "127.0.0.1:0")
            .set("tls.ca", files.ca.display().to_string())
            .set("tls.cert", files.certificate.display().to_string())
            .set("tls.key", files.key.display().to_string())
    };
    let data = dir.path().join("data");
    let config = settings(ca.node(1).unwrap()).set("node.number", "1");
    let config = config.set("node.data_dir", data.display().to_string()).load().unwrap();
    let cluster = Cluster::bootstrap(config, Env::production()).await.unwrap();
    let node = Node::builder(data).cluster(&cluster).register(Counter(EntitySettings::default()));
    let node = node.start().await.unwrap();
    cluster.wait_ready(PATIENCE).await.unwrap();
    let config = settings(ca.client("web").unwrap()).set("discovery.seeds", cluster.address());
    let client = Client::connect(config.load().unwrap(), Env::production()).await.unwrap();

    let gateway = Gateway::new(client.clone(), allow).command::<Counter, Add>();
    let api = Api::serve(gateway.events::<Counter>()).await;
    assert_eq!(api.post("/counter/a/Add", KEY, "5").await.json, 5);
    assert_eq!(api.post("/counter/a/Add", KEY, "5").await.json, 5);
    let reused = api.post("/counter/a/Add", KEY, "6").await;
    assert_eq!(reused.rejection(), (422, "idempotency-key-reused"));
    let first = api.watch("/counter/a/events", &[]).await.next().await.unwrap();
    assert_eq!(first["event"], json!({ "Added": 5 }));
    client.shutdown().await;
    node.shutdown().await;
    cluster.shutdown().await;
}
