//! Stores and tenants on a standby.

use duractor::{
    store::{Storable, StoreError},
    tenant::Tenant,
};
use serde::{Deserialize, Serialize};

use super::{caught_up, setup, stop};
use crate::prelude::*;

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Text(String);

impl Storable for Text {
    const KIND: &'static str = "text";
}

#[tokio::test(start_paused = true)]
async fn a_standby_serves_stale_reads_of_each_tenants_store() {
    let (net, disks) = setup();
    let (a, site_a) = net.start(disks.builder("a").store::<Text>(), "a", "").await;
    let (b, site) = net.start(disks.builder("b").shards(5).store::<Text>(), "b", "a").await;
    let acme = |node: &Node| node.tenant(Tenant::new("acme").unwrap());
    let large = "x".repeat(300_000);
    a.store::<Text>().unwrap().save("k", Text("default".into())).await.unwrap();
    let at_a = acme(&a).store::<Text>().unwrap();
    let version = at_a.save("k", Text("acme".into())).await.unwrap();
    at_a.save("large", Text(large.clone())).await.unwrap();
    caught_up(&site).await;

    let at_b = acme(&b).store::<Text>().unwrap();
    assert!(matches!(at_b.get("k").await, Err(StoreError::Ask(AskError::Standby { .. }))));
    let stale = at_b.stale();
    let found = stale.get("k").await.unwrap().unwrap();
    assert_eq!((&*found.value.0, found.version), ("acme", version));
    assert!(stale.get("large").await.unwrap().unwrap().value.0 == large);
    assert!(stale.get("missing").await.unwrap().is_none());
    assert_eq!(stale.keys("", None, 10).await.unwrap().entries.len(), 2);
    assert!(stale.save("k", Text(String::new())).await.is_err());

    // Erasing a tenant on the new primary reaches its standby, and no other tenant.
    site.switchover().await.unwrap();
    at_b.save("k", Text("new".into())).if_version(version).await.unwrap();
    assert_eq!(acme(&b).erase_all().await.unwrap().erased, 2);
    eventually(async || at_a.stale().get("k").await.unwrap().is_none()).await;
    let default = a.store::<Text>().unwrap().stale().get("k").await.unwrap();
    assert_eq!(default.unwrap().value.0, "default");

    // The tenant stays erased in each of the standby's shards.
    site_a.switchover().await.unwrap();
    for key in 0..20 {
        let saved = at_a.save(&key.to_string(), Text(String::new())).await;
        assert!(matches!(saved, Err(StoreError::Ask(AskError::Erased { .. }))), "{saved:?}");
    }
    stop([a, b]).await;
}
