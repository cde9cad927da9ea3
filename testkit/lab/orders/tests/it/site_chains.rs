//! `duractor site follow` and `duractor site status` on three sites of one process each.

mod slow {
    use futures_util::future::join;

    use crate::prelude::*;

    /// Runs `duractor site`, and returns whether it succeeded, with its output.
    async fn site(at: &Cluster, arguments: &str) -> (bool, String) {
        duractor(at.dir.path(), &format!("--at http://{} site {arguments}", at[0].admin)).await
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
        // A node's command can then be repeated, although it has `--bootstrap`.
        let [mut a, mut b, mut c] =
            [(); 3].map(|()| members(1, &[("DURACTOR_CLUSTER_BOOTSTRAP_EXPECT", "1")]));
        connect_sites([(&mut a, "a", ""), (&mut b, "b", "a"), (&mut c, "c", "a")]);
        let (mut a, b, c) = (started(a).await, started(b).await, started(c).await);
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

        a[0].kill().await.unwrap();
        let is_named = async || site(&c, "status").await.1.contains("c -> b -> a ends at a site");
        until("the status names the chain", is_named).await;
        println!("{}", site(&c, "status").await.1);
        a.spawn().unwrap();
        until_following(&c).await;
    }
}
