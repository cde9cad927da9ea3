//! `--tenant`, and the commands for tenants.

use crate::prelude::*;

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow; .ci/full runs it"]
    async fn tenant_is_imported_inspected_exported_and_erased_on_a_cluster() {
        let certs = tempfile::tempdir().unwrap();
        let nodes = cluster(certs.path(), &[]).await;
        for tenant in ["acme", "globex"] {
            let line = |key| {
                let payload = format!(r#""payload":{{"text":"secret-of-{tenant}"}}"#);
                format!(r#"{{"kind":"notes","key":"k{key}","name":"Noted",{payload}}}"#) + "\n"
            };
            let lines: String = (0..8).map(line).collect();
            fs::write(nodes[0].dir.path().join("lines"), lines).unwrap();
            nodes[0]
                .run(&format!("import lines --tenant {tenant}"))
                .await
                .exits(0)
                .says("8 events");
        }
        assert_eq!(nodes[1].note("k1", "plain").await, 1);
        assert!(!files_with(&nodes[2].data(), "secret-of-acme").is_empty());
        for (command, code, text) in [
            ("tenants", 0, "globex"),
            ("entities keys notes --tenant acme", 0, "k7"),
            ("entities state notes k1 --tenant acme", 0, "secret-of-acme"),
            ("entities show notes k7", 5, "nothing is stored"),
            ("entities show notes k7 --tenant a/b", 2, "a tenant's name"),
            ("entities delete notes k7 --tenant acme", 0, "deleted /acme/notes/k7"),
            ("export --tenant globex -o globex.jsonl", 0, "8 records"),
            ("import globex.jsonl --tenant acme", 5, "is of the tenant globex"),
            ("tenants erase acme", 2, "--yes"),
            ("tenants erase default --yes", 5, "default tenant"),
            ("tenants erase acme --yes --wait 1m", 0, "Erased 8 entities"),
            ("entities show notes k1 --tenant acme", 5, "was erased"),
            ("audit list", 0, "/delete?tenant=acme"),
            ("token ann --tenant acme", 0, "tenant = \"acme\""),
        ] {
            nodes[1].run(command).await.exits(code).says(text);
        }
        join_all(nodes.iter().map(Served::kill)).await;
        assert!(nodes.iter().all(|node| files_with(&node.data(), "secret-of-acme").is_empty()));
        let dump =
            run(nodes[2].dir.path(), "dump data --tenant globex").await.exits(0).json_lines();
        assert_eq!((dump.len(), &dump[0]["tenant"]), (8, &"globex".into()));
    }
}
