//! Tests of relative paths in the configuration. They leave the working directory unchanged, and
//! reach their temporary directories from it through `..`.

use crate::{
    cluster_world::{new_cluster, stop_all},
    common::*,
};

/// Returns the path that leads from the working directory to an absolute one.
fn relative(path: &Path) -> PathBuf {
    let depth = std::env::current_dir().unwrap().components().count() - 1;
    Path::new(&"../".repeat(depth)).join(path.strip_prefix("/").unwrap())
}

fn store_data(dir: &Path, node: u32) {
    fs::create_dir_all(dir).unwrap();
    let identity = format!("{{\"cluster\":\"duractor\",\"node\":{node}}}\ncrc32c 0\n");
    fs::write(dir.join("identity"), identity).unwrap();
}

fn load(dir: &Path, text: &str) -> Config {
    fs::create_dir_all(dir).unwrap();
    fs::write(dir.join("a.toml"), text).unwrap();
    Loader::new().file(dir.join("a.toml")).variables([("HOME", "/home/a")]).load().unwrap()
}

#[test]
fn data_and_certificates_are_found_next_to_the_file() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let text =
        "node.data_dir = \"state\"\n[tls]\nca = \"a.pem\"\ncert = \"a.pem\"\nkey = \"a.pem\"";
    let config = load(dir, text);
    assert_eq!((&*config.node.data_dir, &*config.tls.ca), ("state".as_ref(), "a.pem".as_ref()));
    assert!(config.warnings()[0].what.contains("does not exist"), "{:?}", config.warnings());

    store_data(&dir.join("state"), 1);
    fs::write(dir.join("a.pem"), "").unwrap();
    let config = load(dir, text);
    assert_eq!(config.warnings(), []);
    assert_eq!((config.node.data_dir, config.tls.ca), (dir.join("state"), dir.join("a.pem")));

    assert_eq!(load(dir, "").warnings(), []);
    let forming = load(dir, "cluster.bootstrap_expect = 3");
    assert!(forming.warnings()[0].what.contains("does not exist"), "it could form a new cluster");
    store_data(&dir.join("data"), 1);
    assert_eq!(load(dir, "").node.data_dir, dir.join("data"), "the default");
    let other = load(dir, "node.number = 2");
    assert_eq!(other.node.data_dir, Path::new("data"), "that is the data of node 1");
}

#[test]
fn data_in_the_working_directory_comes_first() {
    let temp = tempfile::tempdir().unwrap();
    let path = relative(&temp.path().join("state"));
    // The file is deep enough for the same path to stay within the temporary directory.
    let dir = temp.path().join("d/".repeat(path.components().count()));
    let text = format!("node.data_dir = {path:?}");
    store_data(&path, 1);
    let config = load(&dir, &text);
    assert_eq!((&config.node.data_dir, config.warnings().len()), (&path, 0));

    store_data(&dir.join(&path), 1);
    let config = load(&dir, &text);
    assert_eq!(config.node.data_dir, path);
    assert!(config.warnings()[0].what.contains("can also mean"), "{:?}", config.warnings());
}

#[test]
fn data_in_a_literal_directory_is_still_found() {
    for name in ["~/state", "${HOME}/state", "$NO_SUCH_VARIABLE/state"] {
        let temp = tempfile::tempdir().unwrap();
        store_data(&temp.path().join(name), 1);
        let config = load(temp.path(), &format!("node.data_dir = {name:?}"));
        assert_eq!(config.node.data_dir, temp.path().join(name));
        assert!(config.warnings()[0].what.contains("without expanding"), "{name}");
    }
}

/// A node may create a relative data directory only if its number is new to the cluster.
#[tokio::test(start_paused = true)]
async fn node_that_cannot_find_its_data_does_not_replace_its_disk() {
    let (place, mut others) = new_cluster(3, 2).await;
    let start = |dir: &Path| {
        let mut config = place.config(3);
        config.node.data_dir = relative(dir);
        Cluster::start_with(place.parts_of(config))
    };
    let first = start(&place.data(3)).await.expect("a new node creates its directory");
    first.wait_ready(secs(20)).await.unwrap();
    place.settled(3).await;
    let member = first.me();
    first.shutdown().await;

    let elsewhere = place.dir.path().join("elsewhere");
    let error = start(&elsewhere).await.err().expect("its data is missing").to_string();
    assert!(error.contains("elsewhere") && error.contains("working directory"), "{error}");
    assert!(!elsewhere.exists());
    assert_eq!(others[0].state().newest(member.node), Some(member));

    fs::create_dir(&elsewhere).unwrap();
    others.push(start(&elsewhere).await.expect("an existing directory confirms the replacement"));
    assert_eq!(others[2].me().incarnation, member.incarnation + 1);
    stop_all(others).await;
}
