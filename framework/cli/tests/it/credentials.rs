//! Certificates, tokens and `config check`.

use std::os::unix::fs::PermissionsExt;

use duractor::link::dev::DevCa;

use crate::prelude::*;

#[tokio::test(flavor = "multi_thread")]
async fn generated_certificates_and_tokens_are_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let run = async |arguments: &str| run(dir.path(), arguments).await;
    run("certs ca --cluster shop").await.exits(0);
    run("certs admin-server localhost 127.0.0.1").await.exits(0).says("localhost, 127.0.0.1");
    let ann = run("certs admin-user ann --role operator --json").await.exits(0).json();
    let bob = run("token bob").await.exits(0);
    let users = ann[0]["users_file_entry"].as_str().unwrap().to_owned() + &bob.stdout;
    fs::write(path("users.toml"), users).unwrap();
    fs::write(path("token"), bob.stderr.rsplit(' ').next().unwrap()).unwrap();
    fs::write(path("wrong"), "wrong").unwrap();
    run("certs ca --cluster shop --dir other").await.exits(0);
    run("certs admin-user ann --dir other").await.exits(0);

    let served = standalone(&[
        ("admin.users_file", &path("users.toml")),
        ("admin.tls_cert", &path("certs/admin-server-localhost.pem")),
        ("admin.tls_key", &path("certs/admin-server-localhost.key")),
        ("admin.client_ca", &path("certs/ca.pem")),
    ])
    .await;
    let at = format!("--at https://{}", served.address);
    let trusting =
        async |arguments: &str| run(&format!("{at} --ca certs/ca.pem {arguments}")).await;
    let ann =
        |dir| format!("whoami --cert {dir}/admin-user-ann.pem --key {dir}/admin-user-ann.key");
    trusting(&ann("certs")).await.exits(0).says("ann").says("operator");
    trusting(&ann("other")).await.exits(3);
    trusting("whoami --token-file token").await.exits(0).says("bob");
    trusting("scrub start --token-file token").await.exits(3).says("operator role");
    trusting("whoami --token-file wrong").await.exits(3);
    trusting("doctor --json").await.exits(7).says("admin.tls_cert").says("standalone");
    run(&format!("{at} --ca other/ca.pem whoami")).await.exits(3).says("--ca");
    served.kill().await;
}

#[tokio::test]
async fn keys_are_private_and_never_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join("certs").join(name);
    let run = async |arguments: &str| run(dir.path(), arguments).await;
    run("certs node 1").await.exits(1).says("certs ca");
    run("certs ca --cluster shop").await.exits(0);
    let issued = run("certs node 2 --json").await.exits(0).json();
    assert_eq!(issued[0]["names"][0], "duractor://shop/node/2");
    run("certs show certs/node-2.pem").await.says(issued[0]["fingerprint"].as_str().unwrap());
    run("certs show certs/node-2.key").await.exits(1);

    let keys = || ["ca.key", "node-2.key"].map(|name| fs::read(path(name)).unwrap());
    let before = keys();
    run("certs ca --cluster shop").await.exits(5);
    run("certs node 1 2").await.exits(5).says("node-2.key");
    assert!(before == keys() && !path("node-1.key").exists());
    for key in ["ca.key", "node-2.key"] {
        assert_eq!(fs::metadata(path(key)).unwrap().permissions().mode() & 0o777, 0o600);
    }
    run("certs node 2 --out renewed").await.exits(0);
    run("certs client web").await.exits(0).says("duractor://shop/client/web");
    for hostile in ["client ../x", "admin-user ../x", "admin-server ../x", "admin-server a:9000"] {
        run(&format!("certs {hostile}")).await.exits(2);
    }

    DevCa::create(dir.path().join("dev"), "shop").unwrap();
    run("certs node 1 --dir dev").await.exits(2).says("--cluster");
    run("certs node 1 --dir dev --cluster shop").await.exits(0);
}

#[tokio::test]
async fn config_check_shows_origins_and_checks_the_files() {
    let dir = tempfile::tempdir().unwrap();
    let run = async |arguments: &str| run(dir.path(), arguments).await;
    run("certs ca --cluster shop").await.exits(0);
    run("certs ca --cluster shop --dir other").await.exits(0);
    run("certs node 1").await.exits(0);
    let text = "cluster.name = 'shop'\nnode.number = 1\nnode.data_dir = 'data'\n[tls]\n\
                ca = 'certs/ca.pem'\ncert = 'certs/node-1.pem'\nkey = 'certs/node-1.key'";
    fs::write(dir.path().join("node.toml"), text).unwrap();
    fs::write(dir.path().join("users.toml"), "[[user]]\nname = 'a'\nrole = 'boss'").unwrap();

    let check = async |flags: &str| run(&format!("config check node.toml {flags}")).await;
    let valid = check("--changed").await.exits(0).says("node.toml").says("DURACTOR_ADMIN_TOKEN");
    assert!(!valid.stdout.contains("planted") && !valid.stdout.contains("timing."), "{valid:?}");
    check("--set node.number=2").await.exits(7).says("must name");
    check("--set tls.ca=other/ca.pem").await.exits(7).says("no CA in tls.ca");
    check("--set admin.users_file=users.toml").await.exits(7).says("the role must be");
    check("--set cluster.shards=2000").await.exits(7).says("1 to 1024");
    check("--no-env --set admin.listen=127.0.0.1:9").await.exits(0).says("has no users");
    check("--no-env --set admin.listen=127.0.0.1:9 --strict").await.exits(7);
    run("config check missing.toml").await.exits(7).says("missing.toml");
    assert!(!dir.path().join("data").exists());
}
