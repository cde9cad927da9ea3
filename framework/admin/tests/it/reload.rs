//! Reloading the admin settings from the configuration file.

use std::fs;

use duractor::config::Loader;

use crate::prelude::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn edits_take_effect_and_are_reported() {
    let run = async |clustered: bool| {
        let dir = tempfile::tempdir().unwrap();
        let (file, home) = (dir.path().join("node.toml"), dir.path().display().to_string());
        let edit = |settings: &str| {
            let base = format!("node.data_dir = '{home}/data'\nadmin.listen = '127.0.0.1:0'");
            fs::write(&file, format!("{base}\ncluster.shards = 1\n{settings}")).unwrap();
        };
        edit("admin.token = 'first'");
        let config = Loader::new().file(&file).load().unwrap();
        let builder = match clustered {
            true => Node::clustered(config.clone()).bootstrap(true),
            false => Node::builder(&config.node.data_dir).shards(1),
        };
        let served = Served::start(dir, config, builder).await;
        let status = async |token, path| served.get_as(Some(token), path).await.status;
        assert_eq!(status(ROOT, "/api/v1/cluster/config").await, StatusCode::UNAUTHORIZED);

        edit(&format!(
            "admin.token = '{ROOT}'\nadmin.max_page = 5\ncluster.moves = 7\nnode.weight = 5"
        ));
        let setting = |body: &Value, key: &str| {
            let settings = body["nodes"][0]["settings"].as_array().unwrap();
            settings.iter().find(|it| it["key"] == key).unwrap().clone()
        };
        let moves = if clustered { "7" } else { "2" };
        let is_new = |body: &Value| setting(body, "cluster.moves")["value"] == moves;
        let body = served.until("/api/v1/cluster/config", is_new).await;
        assert_eq!(setting(&body, "admin.max_page")["value"], "5");
        assert!(setting(&body, "admin.max_page")["origin"].to_string().contains("node.toml"));
        assert_eq!(setting(&body, "node.weight")["value"], "100");
        assert_eq!(status("first", "/api/v1/cluster/config").await, StatusCode::UNAUTHORIZED);
        assert_eq!(status(ROOT, "/api/v1/cluster/history?limit=6").await, StatusCode::BAD_REQUEST);
        let lists =
            |text: &'static str| move |body: &Value| body.to_string().matches(text).count() == 1;
        served.until("/api/v1/cluster/problems", lists("restart to apply node.weight")).await;

        // The previous token still works.
        edit(&format!("admin.token = 'third'\nadmin.users_file = '{home}/none.toml'"));
        served.until("/api/v1/cluster/problems", lists("keeps its previous users")).await;
        shut_down(vec![served]).await;
    };
    tokio::join!(run(false), run(true));
}
