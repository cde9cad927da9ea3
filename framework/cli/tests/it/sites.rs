//! `site`, `migrate` and `export --divergent`, between sites that use mutual TLS.

use crate::prelude::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_without_sites_names_the_setting() {
    let served = standalone(&[]).await;
    served.run("site status").await.exits(0).says("site.name");
    for command in ["migrate --yes", "site switchover --yes", "site promote --yes"] {
        served.run(command).await.exits(5).says("site.name");
    }
    served.kill().await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow; .ci/full runs it"]
    async fn sites_migrate_switch_over_and_promote() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).display().to_string();
        let local = async |arguments: &str| run(dir.path(), arguments).await.exits(0);
        local("certs ca --cluster shop").await;
        let addresses = free_addresses(3).unwrap();
        local(&format!("certs admin-server localhost {}", addresses[0].ip())).await;
        let mut users = String::new();
        for user in ["sites --role admin --payloads", "blind --role admin"] {
            let issued = local(&format!("certs admin-user {user} --json")).await.json();
            users += issued[0]["users_file_entry"].as_str().unwrap();
        }
        fs::write(path("users.toml"), users).unwrap();
        let start = async |at: usize, user: &str, delay: &str| {
            let data = tempfile::tempdir().unwrap();
            let config = config(
                &data,
                &[
                    ("admin.listen", &addresses[at].to_string()),
                    ("admin.users_file", &path("users.toml")),
                    ("admin.tls_cert", &path("certs/admin-server-localhost.pem")),
                    ("admin.tls_key", &path("certs/admin-server-localhost.key")),
                    ("admin.client_ca", &path("certs/ca.pem")),
                    ("site.name", ["east", "west", "north"][at]),
                    ("site.follow", if at == 0 { "" } else { "east" }),
                    ("site.delay_ms", delay),
                    (
                        "site.peers",
                        &format!("east=https://{}, west=https://{}/", addresses[0], addresses[1]),
                    ),
                    ("site.tls_ca", &path("certs/ca.pem")),
                    ("site.tls_cert", &path(&format!("certs/admin-user-{user}.pem"))),
                    ("site.tls_key", &path(&format!("certs/admin-user-{user}.key"))),
                ],
            );
            let builder =
                Node::builder(&config.node.data_dir).storage(&config).shards(2 + at as u16);
            Served::start(data, config, builder).await
        };
        let at = async |site: &Served, arguments: &str| -> Ran {
            run(dir.path(), &format!("--at https://{} --ca certs/ca.pem {arguments}", site.address))
                .await
        };
        let until = async |site: &Served, text: &str| {
            until_says(text, async || at(site, "site status").await).await;
        };

        let east = start(0, "sites", "1h").await;
        east.note(KEY, "first").await;
        let (west, north) = (start(1, "sites", "0").await, start(2, "blind", "0").await);
        at(&east, "migrate --yes").await.exits(5).says("already the primary");
        at(&west, "migrate").await.exits(2);
        at(&west, "migrate --no-switch").await.exits(0).says("1 entities match");
        at(&west, "migrate --abandon").await.exits(0).says("east stays the primary");
        assert_eq!(east.note(KEY, "second").await, 2);
        at(&west, "migrate --yes").await.exits(0).says("No write was lost");
        at(&east, "site switchover --yes").await.exits(0);
        at(&west, "site switchover --yes").await.exits(0);
        assert_eq!(at(&east, "site --json").await.json()["source"], "west");
        at(&east, "status").await.says("east, standby").says("this site is not the primary");
        until_says("behind west", async || at(&east, "status").await).await;

        assert_eq!(west.note(KEY, PAYLOAD).await, 3);
        at(&west, "export --divergent").await.exits(5).says("not a fenced primary");
        at(&east, "site promote --yes").await.exits(5).says("west responds");
        at(&east, "site promote --yes --force --discard-delayed")
            .await
            .exits(0)
            .says("may be lost");
        assert_eq!(east.note(KEY, "third").await, 3);
        until(&west, "fenced").await;
        at(&west, "site").await.exits(7);
        at(&west, "doctor").await.exits(7).says("this one is fenced");
        let lines = at(&west, "export --divergent").await.exits(0).json_lines();
        assert_eq!((lines.len(), lines[1]["payload"]["text"].as_str()), (3, Some(PAYLOAD)));
        until(&north, "lacks the `payloads` permission").await;
        at(&north, "site follow south").await.exits(5).says("site.peers");
        for site in [east, west, north] {
            site.kill().await;
        }
    }
}
