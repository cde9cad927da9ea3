//! Tenants, and users who are limited to one.

use crate::prelude::*;

const ACME: Option<&str> = Some("acme-token");
const ACME_USER: &str = "[[user]]\nname = 'ann'\nrole = 'admin'\npayloads = true\nsend = true\n\
                         token = 'acme-token'\ntenant = 'acme'\n";

/// Starts a node on which three tenants each have the entity `k`, with the tenant's name as its note.
async fn start() -> Served {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&dir, &[]);
    std::fs::write(&config.admin.users_file, format!("{USERS}{ACME_USER}")).unwrap();
    let builder = Node::builder(&config.node.data_dir).shards(4);
    let served = Served::start(dir, config, builder).await;
    for name in ["acme", "globex", "default"] {
        let entity = served.node.tenant(name.parse().unwrap()).entity::<Notes>("k").unwrap();
        entity.ask(Note(format!("of {name}"))).await.unwrap();
    }
    served
}

/// Returns whether a tenant's user may call a route. This is written independently of the document.
fn is_tenant_aware(path: &str) -> bool {
    let path = path.trim_start_matches("/api/v1");
    ["/entities", "/query/", "/schemas/", "/tenants", "/tables", "/states/", "/commands/"]
        .iter()
        .any(|start| path.starts_with(start))
        || ["/export", "/import", "/whoami", "/workflows", "/openapi.json"].contains(&path)
}

#[tokio::test]
async fn tenant_user_reaches_nothing_of_other_tenants() {
    let served = start().await;
    let document = served.get("/openapi.json").await;
    let mut paths: Vec<_> = document["paths"].as_object().unwrap().iter().collect();
    paths.retain(|(path, _)| !path.ends_with("/livez") && !path.ends_with("/readyz"));
    // Changes come last, so that the reads find the entity.
    paths.sort_by_key(|(_, item)| item["get"].is_null());
    for (template, item) in paths {
        let path = |tenant| {
            let path = template.replace("{kind}", "notes").replace("{table}", "notes");
            let path = path.replace("{tenant}", tenant);
            let segments = path.split('/').map(|it| if it.starts_with('{') { "k" } else { it });
            segments.collect::<Vec<_>>().join("/")
        };
        for (name, operation) in item.as_object().unwrap() {
            let call = async |path: String| {
                served.call(name.to_uppercase().parse().unwrap(), &path, ACME, Body::empty()).await
            };
            assert_eq!(operation["x-tenant"] == true, is_tenant_aware(template), "{template}");
            let own = call(path("acme")).await;
            assert_eq!(own.status == 403, !is_tenant_aware(template), "{template}: {own:?}");
            let text = own.body.to_string();
            assert!(!text.contains("globex") && !text.contains("of default"), "{template}: {text}");
            for other in ["globex", "default"] {
                assert_eq!(call(format!("{}?tenant={other}", path(other))).await.status, 403);
            }
        }
    }
    for (path, status) in [
        ("/api/v1/tenants/globex/purge", 403),
        ("/api/v1/entities/duractor.agenda/0-0", 403),
        ("/api/v1/entities/notes/globex%1Fk", 400),
        ("/api/v1/entities/notes?after=globex%1Fk", 400),
        ("/api/v1/export?tenant=acme&tenant=globex", 400),
        ("/api/v1/export?%74enant=globex", 403),
    ] {
        assert_eq!(served.get_as(ACME, path).await.status, status, "{path}");
    }
    let targets = json!([{ "tenant": "globex", "key": "k", "fields": "hello" }]);
    let send = json!({ "reason": "r", "name": "n", "targets": targets });
    assert_eq!(served.post_as(ACME, "/api/v1/commands/notes/Note", send).await.status, 403);
    let erase_other = served.post_as(ACME, "/api/v1/tenants/globex/erase", json!({})).await;
    assert_eq!(erase_other.status, 403);
    let tenants = served.get("/api/v1/tenants").await["tenants"].clone();
    let listed = |tenant| json!({ "tenant": tenant, "entities": 1 });
    assert_eq!(tenants, json!([listed("default"), listed("globex")]), "acme has erased itself");
    served.node.shutdown().await;
}

#[tokio::test]
async fn parameter_or_token_selects_the_tenant() {
    let served = start().await;
    let state = async |token, query: &str| {
        let body =
            served.get_as(token, &format!("/api/v1/entities/notes/k/state{query}")).await.body;
        (body["tenant"].clone(), body["key"].clone(), body["state"][0].clone())
    };
    assert_eq!(state(ACME, "").await, (json!("acme"), json!("k"), json!("of acme")));
    assert_eq!(state(Some(ROOT), "?tenant=globex&key=k").await.2, "of globex");
    assert_eq!(state(Some(ROOT), "").await, (Value::Null, json!("k"), json!("of default")));
    assert_eq!(served.get_as(Some(ROOT), "/api/v1/entities/notes?tenant=a%20b").await.status, 400);

    let import = async |query: &str, tenant: Value| {
        let line = json!({ "tenant": tenant, "kind": "notes", "key": "new", "name": "Noted",
            "payload": { "text": "t" } });
        served.post_as(ACME, &format!("/api/v1/import?{query}"), line).await
    };
    assert_eq!(import("", json!("globex")).await.status, 400);
    assert_eq!(import("step=write", json!("default")).await.body["bad_lines"][0]["line"], 1);
    assert_eq!(import("step=write", Value::Null).await.body["events"], 1);
    for (tenant, keys) in [("acme", 2), ("globex", 1), ("default", 1)] {
        let page = served.get(&format!("/api/v1/entities/notes?tenant={tenant}")).await;
        assert_eq!(page["keys"].as_array().unwrap().len(), keys, "{tenant}");
    }
    served.node.shutdown().await;
}

#[tokio::test]
async fn invalid_tenant_of_a_user_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&dir, &[]);
    std::fs::write(&config.admin.users_file, ACME_USER.replace("'acme'", "''")).unwrap();
    let error = Admin::new(config).err().unwrap().to_string();
    assert!(error.contains("tenant must not be empty"), "{error}");
}
