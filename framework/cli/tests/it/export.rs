//! `export` and `import`, and the routes behind them.

use std::{io::Write, process::Stdio};

use flate2::{Compression, write::GzEncoder};

use crate::prelude::*;

fn line(key: &str, text: &str) -> String {
    let line = json!({ "kind": "notes", "key": key, "name": "Noted", "payload": { "text": text } });
    format!("{line}\n")
}

fn gzip(text: &str) -> Vec<u8> {
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    packed.write_all(text.as_bytes()).unwrap();
    packed.finish().unwrap()
}

async fn records(served: &Served) -> Vec<String> {
    let text = served.run("export").await.exits(0).stdout;
    let mut lines: Vec<_> =
        text.lines().filter(|it| it.contains("\"kind\"")).map(From::from).collect();
    lines.sort();
    lines
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_file_writes_nothing_and_a_large_one_ignores_the_body_limit() {
    let served = standalone(&[("admin.max_body_bytes", "1024")]).await;
    let import = async |bytes: &[u8]| {
        fs::write(served.dir.path().join("lines"), bytes).unwrap();
        served.run("import lines").await
    };
    let good: String = (0..50).map(|n| line(&n.to_string(), &"x".repeat(2000))).collect();
    let bad = good.clone() + &line("z", "z").replace("text", "txet").repeat(2);
    import(bad.as_bytes()).await.exits(5).says("line 51: event").says("line 52: event");
    let packed = gzip(&good);
    import(&packed[..packed.len() - 4]).await.exits(1).says("nothing was imported");
    assert_eq!(records(&served).await, [""; 0]);
    import(&[packed, gzip(&line("z", "z"))].concat()).await.exits(0).says("Imported 51 events");
    served.run("import missing").await.exits(1).says("missing");
    served.kill().await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow; .ci/full runs it"]
    async fn events_move_from_a_node_to_a_cluster_through_any_node() {
        let certs = tempfile::tempdir().unwrap();
        let (source, nodes) =
            tokio::join!(standalone(&[("cluster.shards", "7")]), cluster(certs.path(), &[]));
        for key in [KEY, "a", "b", "c", "d", "e"] {
            source.note(key, PAYLOAD).await;
        }
        source.run("export -o all.gz").await.exits(0).says("Exported 6 records");
        source.run("export -o all.gz").await.exits(1).says("--force");
        source.run("export --kind note -o none").await.exits(5).says("no kind \"note\"");
        assert_eq!(source.run("export --key KEY").await.exits(0).json_lines()[1]["key"], KEY);
        source.run("export --until 1970-01-02").await.exits(0).says("no matching events");
        assert_eq!(
            fs::read_dir(source.dir.path()).unwrap().count(),
            2,
            "only `data` and the export"
        );

        let file = source.dir.path().join("all.gz");
        let import = async |at: usize, flags: &str| {
            let input = Stdio::from(fs::File::open(&file).unwrap());
            finish(nodes[at].command(&format!("import - {flags}")).stdin(input)).await.exits(0)
        };
        import(0, "--dry-run").await.says("would import 6 events");
        assert_eq!(import(1, "--json --reason moving").await.json()["events"], 6);
        import(2, "").await.says("Imported 0 events, and skipped 6 lines");
        assert_eq!(records(&nodes[2]).await, records(&source).await);
        assert_eq!(nodes[0].note(KEY, "next").await, 2);
        let audit = fs::read_to_string(nodes[1].data().join("admin-audit.jsonl")).unwrap();
        assert!(audit.contains("\"reason\":\"moving\"") && !audit.contains("planted"), "{audit}");
        join_all(nodes.iter().chain([&source]).map(Served::kill)).await;
    }
}
