//! Exporting, importing and erasing a tenant.

use duractor::erasure::EraseError;
use serde_json::Value;

use super::*;

async fn start() -> Node {
    World::new().builder().register(Notebook).start().await.unwrap()
}

/// Returns the exported lines without the markers.
async fn export(node: &Node, selection: Selection) -> Vec<Value> {
    let chunks: Vec<_> = node.export(selection).await.unwrap().try_collect().await.unwrap();
    let text = String::from_utf8(chunks.concat()).unwrap();
    let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    lines.filter(|line| line["export"].is_null()).collect()
}

fn import(lines: &[Value]) -> Import {
    let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
    Import::read(text.as_bytes(), || Ok(Cursor::new(Vec::new()))).unwrap()
}

#[tokio::test(start_paused = true)]
async fn export_and_import_keep_tenants_apart() {
    let (source, target) = (start().await, start().await);
    for handle in tenants(&source) {
        write(&handle, "k", handle.tenant().as_str()).await;
    }
    let of = |name| Selection::default().tenant(tenant(name));
    for (selection, name) in [
        (of("acme"), json!("acme")),
        (of("acme").key("k"), json!("acme")),
        (of("acme2").kind("notebook").key("k"), json!("acme2")),
        (of("default"), Value::Null),
        (Selection::default().key("k"), Value::Null),
    ] {
        let lines = export(&source, selection).await;
        assert_eq!((lines.len(), &lines[0]["tenant"], &lines[0]["key"]), (1, &name, &json!("k")));
    }
    let all = export(&source, Selection::default()).await;
    let (plain, foreign) =
        (export(&source, of("default")).await, export(&source, of("acme")).await);
    let copy = target.tenant(tenant("copy"));
    let own = json!({ "tenant": "copy", "kind": "notebook", "key": "z", "name": "Noted", "payload": "t" });
    for lines in [&all, &foreign, &vec![plain[0].clone(), own]] {
        assert!(matches!(copy.import(import(lines)).await, Err(ImportError::BadLines(_))));
    }
    assert_eq!(export(&target, Selection::default()).await.len(), 0);
    assert_eq!(copy.import(import(&plain)).await.unwrap().events, 1);
    assert_eq!(read(&copy, "k").await, ["default"]);
    assert_eq!(target.import(import(&all)).await.unwrap().events, 3);
    for handle in tenants(&target) {
        assert_eq!(read(&handle, "k").await, [handle.tenant().as_str()]);
    }
}

#[tokio::test(start_paused = true)]
async fn imported_delivery_cannot_leave_its_tenant() {
    let (source, target) = (start().await, start().await);
    source.entity::<Notebook>("from").unwrap().ask(Spread("to".into())).await.unwrap();
    let mut lines = export(&source, Selection::default().key("from")).await;
    lines.truncate(1);
    assert_eq!(lines[0]["name"], "duractor.deliver");
    let [acme, _, default] = tenants(&target);
    acme.import(import(&lines)).await.unwrap();
    target.resume_work().await.unwrap();
    sleep(secs(20)).await;
    assert_eq!(read(&default, "to").await, [""; 0]);
    assert_eq!(acme.entity::<Notebook>("from").unwrap().pending_work().await.unwrap().dead, 1);
}

#[tokio::test(start_paused = true)]
async fn erasure_removes_one_tenant() {
    let node = start().await;
    for handle in tenants(&node) {
        for key in 0..20 {
            write(&handle, &key.to_string(), "t").await;
        }
    }
    let [acme, other, default] = tenants(&node);
    acme.entity::<Notebook>("0").unwrap().delete().await.unwrap();
    assert!(matches!(default.erase_all().await, Err(EraseError::Unsupported { .. })));
    let first = acme.erase_all_for(Duration::ZERO).await.unwrap();
    let rest = acme.erase_all().await.unwrap();
    assert_eq!((first.is_finished, first.erased), (true, 20));
    assert_eq!((rest.is_finished, rest.erased), (true, 0));
    assert_err!(acme.entity::<Notebook>("7").unwrap().ask(Read).await, AskError::Erased { .. });
    assert_eq!(export(&node, Selection::default()).await.len(), 40);
    assert_eq!((read(&other, "7").await.len(), read(&default, "7").await.len()), (1, 1));
    sleep(secs(60)).await;
    assert!(node.is_purged(rest.committed).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn erased_tenant_accepts_no_new_entities() {
    let world = World::new();
    for has_restarted in [false, true] {
        let node = world.builder().register(Notebook).start().await.unwrap();
        let [acme, other, _] = tenants(&node);
        if !has_restarted {
            write(&acme, "stored", "t").await;
            read(&acme, "only-loaded").await;
            assert_eq!(acme.erase_all().await.unwrap().erased, 1);
        }
        for key in ["stored", "only-loaded", "new"] {
            let written = acme.entity::<Notebook>(key).unwrap().ask(note("t")).await;
            assert_err!(written, AskError::Erased { .. });
        }
        let line = json!({ "kind": "notebook", "key": "z", "name": "Noted", "payload": "t" });
        let report = acme.import(import(&[line])).await.unwrap();
        assert_eq!((report.events, report.erased), (0, 1));
        assert_eq!(acme.keys::<Notebook>(None, 9).await.unwrap(), [""; 0]);
        assert_eq!(write(&other, &has_restarted.to_string(), "t").await, 1);
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_erasure_of_a_tenant_finishes_by_itself() {
    let world = World::new();
    let start = async || world.builder().register(Notebook).start().await.unwrap();
    let count = async |handle: &TenantNode| handle.keys::<Notebook>(None, 99).await.unwrap().len();
    let node = start().await;
    let [acme, other, _] = tenants(&node);
    for key in 0..60 {
        write(&acme, &key.to_string(), "t").await;
    }
    write(&other, "0", "t").await;
    let has_begun = async {
        while count(&acme).await == 60 {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        () = has_begun => node.kill().await,
        _ = acme.erase_all() => panic!("the erasure was not interrupted"),
    }
    let node = start().await;
    let [acme, other, _] = tenants(&node);
    assert!(count(&acme).await > 0);
    sleep(secs(20)).await;
    assert_eq!((count(&acme).await, count(&other).await), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn tenant_is_erased_while_its_entities_are_being_created() {
    let node = start().await;
    let [acme, ..] = tenants(&node);
    let create = async {
        for key in 0..300 {
            let _ = acme.entity::<Notebook>(&key.to_string()).unwrap().tell(note("t"));
            tokio::task::yield_now().await;
        }
    };
    write(&acme, "first", "t").await;
    let ((), erased) = tokio::join!(create, acme.erase_all());
    assert!(erased.unwrap().is_finished);
    settle().await;
    assert_eq!(acme.keys::<Notebook>(None, 9).await.unwrap(), [""; 0]);
}
