//! Clients of a primary and a standby.

use duractor::{Client, link::dev::free_addresses};

use super::{Network, caught_up, stop};
use crate::{prelude::*, support::Site as Disks};

#[tokio::test(flavor = "multi_thread")]
async fn stale_reads_prefer_a_site_while_it_responds() {
    let (net, disks) = (Arc::<Network>::default(), Disks::new());
    let start = async |name: &str, follow: &str| {
        let address = free_addresses(1).unwrap()[0].to_string();
        let loader = || Loader::new().set("net.insecure", "true").set("cluster.shards", "2");
        let config = loader()
            .set("net.listen", &address)
            .set("node.data_dir", disks.path(name).display().to_string());
        let builder =
            Node::clustered(config.load().unwrap()).bootstrap(true).register(Notes::<KEPT>);
        let (node, site) = net.start(builder, name, follow).await;
        let config = loader().set("discovery.seeds", &address).load().unwrap();
        (node, site, Client::connect(config, Env::production()).await.unwrap())
    };
    let ((a, _, to_a), (b, site_b, to_b)) = (start("a", "").await, start("b", "a").await);
    note::<KEPT>(&a, "k", "1").await;
    caught_up(&site_b).await;
    let error = to_b.entity::<Notes<KEPT>>("k").unwrap().ask(Note("x".into())).await.unwrap_err();
    assert!(matches!(&error, AskError::Standby { primary, .. } if primary == "a"), "{error}");

    let read = async |client: Client, text: &str| {
        let ask = client.entity::<Notes<KEPT>>("k").unwrap().ask(Note(text.into()));
        let read = ask.timeout(Duration::from_secs(4)).stale().await;
        read.map(|it| (it.reply.concat(), it.revision.0))
    };
    let error = read(to_b.clone(), "x").await.unwrap_err();
    assert!(matches!(error, AskError::NotARead { .. }), "{error}");
    a.shutdown().await;
    assert_eq!(read(to_a.clone().prefer_for_reads(&to_b), "").await.unwrap(), ("1".into(), 1));
    assert_eq!(read(to_b.clone().prefer_for_reads(&to_a), "").await.unwrap(), ("1".into(), 1));
    tokio::join!(to_a.shutdown(), to_b.shutdown(), stop([b]));
}
