//! Authentication, roles and limits.

use axum::routing::get;

use crate::prelude::*;

/// Returns the users who may call an operation. This is written independently of the document, so
/// that a route that declares too little fails the test.
fn allowed(method: &str, path: &str) -> &'static [&'static str] {
    let ends_with = |names: &[&str]| names.iter().any(|name| path.ends_with(name));
    match method {
        "get" if ends_with(&["/livez", "/readyz"]) => {
            &["none", "wrong", "viewer", "payloads", "operator", "admin"]
        }
        "get" if ends_with(&["{key}/state", "{key}/events"]) => &["payloads"],
        "get" if ends_with(&["/export", "/query/events", "/divergent"]) => &["payloads"],
        _ if ends_with(&["/states/{kind}", "/rows"]) => &["payloads"],
        // No role includes the permission to send.
        "post" if ends_with(&["/{command}"]) => &[],
        "post"
            if ends_with(&["/import", "/rollback-check", "/switchover", "/promote", "/follow"]) =>
        {
            &["admin"]
        }
        // None of these users is an admin who may also read payloads.
        "post" if ends_with(&["/peer"]) => &[],
        "get" => &["viewer", "payloads", "operator", "admin"],
        _ if ends_with(&[
            "/erase",
            "/reset",
            "/forget",
            "/take-over",
            "/split",
            "/clean",
            "/seek",
            "/confirm-move",
        ]) =>
        {
            &["admin"]
        }
        _ if ends_with(&["/decommission", "/remove", "/skip-absent-voters", "/replication"]) => {
            &["admin"]
        }
        _ => &["operator", "admin"],
    }
}

fn references<'a>(value: &'a Value, found: &mut BTreeSet<&'a str>) {
    found.extend(value["$ref"].as_str());
    let fields = value.as_object().into_iter().flat_map(|fields| fields.values());
    fields.chain(value.as_array().into_iter().flatten()).for_each(|it| references(it, found));
}

#[tokio::test]
async fn every_route_enforces_its_role() {
    let served = standalone(&[], |node| node).await;
    let document = served.get("/openapi.json").await;
    let mut names = BTreeSet::new();
    for (template, item) in document["paths"].as_object().unwrap() {
        let segment = |it| match it {
            "{kind}" => "notes",
            it if str::starts_with(it, '{') => "1",
            it => it,
        };
        let path = template.split('/').map(segment).collect::<Vec<_>>().join("/");
        for (name, operation) in item.as_object().unwrap() {
            assert!(names.insert(operation["operationId"].as_str().unwrap()), "{template}");
            for user in ["none", "wrong", "viewer", "payloads", "operator", "admin"] {
                let token = (user != "none").then(|| format!("{user}-token"));
                let method = name.to_uppercase().parse().unwrap();
                let request = served.request(method, &path, token.as_deref());
                // Only the head is read, because one route is an endless stream.
                let status = served.open(request).await.status().as_u16();
                let what = format!("{name} {path} as {user}: {status}");
                match (allowed(name, template).contains(&user), user) {
                    (true, _) => assert!(![401, 403, 405, 500].contains(&status), "{what}"),
                    (false, "none" | "wrong") => assert_eq!(status, 401, "{what}"),
                    (false, _) => assert_eq!(status, 403, "{what}"),
                }
            }
        }
    }
    assert!(names.len() > 25, "{names:?}");
    let mut found = BTreeSet::new();
    references(&document, &mut found);
    found.retain(|reference| document.pointer(&reference[1..]).is_none());
    assert_eq!(found, BTreeSet::new(), "unresolved references");

    for (token, status) in [(None, 401), (Some(ROOT), 404)] {
        assert_eq!(served.get_as(token, "/api/v1/nothing").await.status, status);
    }
    assert_eq!(served.post("/api/v1/whoami", json!({})).await.body["code"], "method-not-allowed");
    served.node.shutdown().await;
}

#[tokio::test]
async fn without_users_only_the_probes_answer() {
    let served = standalone(&[("admin.token", ""), ("admin.users_file", "")], |node| node).await;
    for token in [None, Some(""), Some(ROOT)] {
        let reply = served.get_as(token, "/api/v1/cluster/status").await;
        assert_eq!(reply.status, 401);
        assert_eq!(reply.headers["www-authenticate"], "Bearer");
        assert!(reply.body["message"].as_str().unwrap().contains("DURACTOR_ADMIN_TOKEN"));
    }
    let probes = async || {
        [served.get_as(None, "/livez").await.status, served.get_as(None, "/readyz").await.status]
    };
    assert_eq!(probes().await, [200, 200]);
    served.admin.set_ready(false);
    assert_eq!(probes().await, [200, 503]);
    served.admin.set_ready(true);
    served.node.shutdown().await;
    assert_eq!(probes().await, [200, 503]);
}

#[tokio::test]
async fn limits_name_their_setting() {
    let limits = [("admin.max_body_bytes", "1024"), ("admin.max_page", "5")];
    let served = standalone(&limits, |node| node).await;
    let message = |body: &Value| body["message"].as_str().unwrap().to_owned();
    let large = json!({ "reason": "x".repeat(2000) }).to_string();
    let chunks = futures_util::stream::iter([Ok::<_, String>(large.clone())]);
    for body in [Body::from(large), Body::from_stream(chunks)] {
        let reply = served.call(Method::POST, "/api/v1/cluster/scrub", Some(ROOT), body).await;
        assert!(reply.status == 413 && message(&reply.body).contains("admin.max_body_bytes"));
    }
    let reply = served.get_as(Some(ROOT), "/api/v1/audit?limit=6").await;
    assert_eq!(message(&reply.body), "limit=6: expected 1 to 5 (admin.max_page)");
    let reasons = ["a\u{1b}[2J", "  ", "\u{a0}"].map(|reason| json!({ "reason": reason }));
    for body in reasons.into_iter().chain([json!([]), json!({ "raeson": "typo" })]) {
        let reply = served.post("/api/v1/cluster/scrub", body).await;
        assert_eq!(reply.body["code"], "invalid-request");
    }
    let request = served.request(Method::POST, "/api/v1/cluster/scrub", Some(ROOT));
    assert_eq!(served.open(request.header("sec-fetch-site", "cross-site")).await.status(), 403);
    served.node.shutdown().await;
}

#[tokio::test]
async fn rate_limit_is_per_user_and_spares_the_probes() {
    let served = standalone(&[("admin.requests_per_s", "1")], |node| node).await;
    for token in [None, Some("viewer-token")] {
        let limited = async {
            loop {
                let reply = served.get_as(token, "/api/v1/whoami").await;
                if reply.status == StatusCode::TOO_MANY_REQUESTS {
                    break reply;
                }
            }
        };
        let reply = tokio::time::timeout(PATIENCE, limited).await.unwrap();
        assert!(reply.body["message"].as_str().unwrap().contains("admin.requests_per_s"));
        assert_eq!(reply.headers["retry-after"], "1");
    }
    assert_eq!(served.get("/api/v1/whoami").await["name"], "admin-token");
    assert_eq!(served.get_as(None, "/livez").await.status, 200);
    served.node.shutdown().await;
}

#[tokio::test]
async fn users_reload_when_their_file_changes() {
    let served = standalone(&[], |node| node).await;
    // SHA-256 of "abc", in a file as Notepad saves it.
    let hash = "BA7816BF8F01CFEA414140DE5DAE2223B00361A396177A9CB410FF61F20015AD";
    let text =
        format!("\u{feff}[[user]]\r\nname = 'ann'\r\nrole = 'Operator'\r\ntoken_sha256 = '{hash}'");
    std::fs::write(served.dir.path().join("users.toml"), text).unwrap();
    until(async || served.get_as(Some("abc"), "/api/v1/whoami").await.body["role"] == "operator")
        .await;
    assert_eq!(served.get_as(Some("viewer-token"), "/api/v1/whoami").await.status, 401);
    served.node.shutdown().await;
}

#[tokio::test]
async fn invalid_users_are_named_without_showing_tokens() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&dir, &[]);
    let user = |rest: &str| format!("{USERS}\n[[user]]\nname = 'ann'\n{rest}");
    for (text, expected) in [
        (user("role = 'viewer'\ntoken = hunter2"), "line 26"),
        (user("role = 'viewer'\ntoken = 'hunter2"), "line 26"),
        (user("role = 'viewer'\ntoken = 'hunter2 x'"), "without spaces"),
        (user("role = 'root'\ntoken = 'hunter2'"), "viewer, operator or admin"),
        (user("role = 'viewer'\ntokn = 'hunter2'"), "unknown field `tokn`"),
        (user("role = 'viewer'"), "set token, token_sha256 or certificate"),
        (user("role = 'viewer'\ntoken = 'admin-token'"), "\"admin\" has the same token"),
    ] {
        std::fs::write(&config.admin.users_file, text).unwrap();
        let error = Admin::new(config.clone()).err().unwrap().to_string();
        assert!(error.contains("users.toml") && error.contains(expected), "{error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[tokio::test]
async fn router_can_be_mounted_in_the_application() {
    let served = standalone(&[], |node| node).await;
    let app = Router::new().route("/", get(async || "app")).nest("/admin", served.admin.router());
    let address = serve(app).await;
    let get = async |path: &str, token: &str| {
        let request = Request::get(format!("http://{address}{path}"));
        let request = request.header("authorization", format!("bearer {token}"));
        send(&served.client, request.body(Body::empty()).unwrap()).await
    };
    assert_eq!(get("/", "").await.body, "app");
    assert_eq!(get("/admin/api/v1/cluster/status", "").await.status, 401);
    let status = get("/admin/api/v1/cluster/status", ROOT).await.body;
    assert!(is_healthy(&status), "{status}");
    served.node.shutdown().await;
}
