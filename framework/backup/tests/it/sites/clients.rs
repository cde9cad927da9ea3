//! Clients of a primary and a standby.

use duractor::{Client, RequestId, TransactionError, link::dev::free_addresses};

use super::{Network, caught_up, stop};
use crate::{prelude::*, support::Site as Disks};

/// Starts a primary and a standby that has one note, each with a client.
async fn start_pair(net: &Arc<Network>, disks: &Disks) -> [(Node, Client); 2] {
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
    [(a, to_a), (b, to_b)]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_does_not_retry_a_transaction_on_a_standby() {
    let (net, disks) = (Arc::default(), Disks::new());
    let [(a, to_a), (b, to_b)] = start_pair(&net, &disks).await;
    for (keys, has_id) in [(1, false), (6, false), (1, true), (6, true)] {
        let mut transaction = to_b.transaction().timeout(Duration::from_secs(3600));
        if has_id {
            transaction = transaction.request_id(RequestId::new("id").unwrap());
        }
        for key in 0..keys {
            let entity = to_b.entity::<Notes<KEPT>>(&key.to_string()).unwrap();
            transaction.ask(&entity, Note("x".into()));
        }
        let outcome = tokio::time::timeout(Duration::from_secs(60), transaction.run()).await;
        let error = match (outcome.expect("no retries").err().unwrap(), has_id) {
            (TransactionError::OutcomeUnknown { error }, true)
            | (TransactionError::Failed { error, .. }, false) => error,
            (error, _) => panic!("{error}"),
        };
        assert!(matches!(&error, AskError::Standby { primary, .. } if primary == "a"), "{error}");
    }
    tokio::join!(to_a.shutdown(), to_b.shutdown(), stop([a, b]));
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_reads_prefer_a_site_while_it_responds() {
    let (net, disks) = (Arc::default(), Disks::new());
    let [(a, to_a), (b, to_b)] = start_pair(&net, &disks).await;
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
