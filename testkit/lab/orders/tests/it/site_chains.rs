//! `duractor site follow` and `duractor site status` on three sites of one process each.

mod slow {
    use futures_util::future::join;

    use crate::{
        prelude::*,
        servers::{Cluster, TOKEN, until},
    };

    /// Runs `duractor site`, and returns whether it succeeded, with its output.
    async fn site(at: &Cluster, arguments: &str) -> (bool, String) {
        let binary = Path::new(env!("CARGO_BIN_EXE_orders")).with_file_name("duractor");
        let mut command = Command::new(binary);
        command.args(["--at", &format!("http://{}", at.admin[0]), "site"]);
        let done = command.args(arguments.split(' ')).env("DURACTOR_ADMIN_TOKEN", TOKEN).output();
        let done = done.await.expect("`cargo test --workspace` builds the `duractor` binary");
        (done.status.success(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
    }

    async fn until_following(at: &Cluster) {
        let is_following = async || {
            let (is_ok, output) = site(at, "status").await;
            is_ok && !output.contains("first copy")
        };
        until("the standby has its copy and no problem", is_following).await;
    }

    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn a_cycle_is_rejected_and_a_broken_chain_is_named() {
        let ports = free_addresses(9).unwrap();
        let peers = format!("a=http://{},b=http://{},c=http://{}", ports[2], ports[5], ports[8]);
        let start = async |at: usize, name, follow| {
            let variables = [
                ("DURACTOR_SITE_NAME", name),
                ("DURACTOR_SITE_FOLLOW", follow),
                ("DURACTOR_SITE_PEERS", &*peers),
                ("DURACTOR_SITE_TOKEN", TOKEN),
                // The node's command can then be repeated, although it has `--bootstrap`.
                ("DURACTOR_CLUSTER_BOOTSTRAP_EXPECT", "1"),
            ];
            Cluster::start_at(&ports[3 * at..3 * at + 3], &variables, &[]).await
        };
        let (mut a, b, c) =
            (start(0, "a", "").await, start(1, "b", "a").await, start(2, "c", "a").await);
        join(until_following(&b), until_following(&c)).await;

        let (one, other) = join(site(&b, "follow c"), site(&c, "follow b")).await;
        assert!(!(one.0 && other.0), "{one:?} {other:?}");
        for (at, command) in [(&b, "follow a"), (&c, "follow b")] {
            let (is_ok, output) = site(at, command).await;
            assert!(is_ok, "{output}");
        }
        let (is_ok, output) = site(&b, "follow c").await;
        println!("{output}");
        assert!(!is_ok && output.contains("b -> c -> b has a cycle"), "{output}");
        join(until_following(&b), until_following(&c)).await;

        a.processes[0].kill().await.unwrap();
        let is_named = async || site(&c, "status").await.1.contains("c -> b -> a ends at a site");
        until("the status names the chain", is_named).await;
        println!("{}", site(&c, "status").await.1);
        a.restart(0);
        until_following(&c).await;
    }
}
