//! The rate limits of tenants.

use duractor::{config::TenantsSection, monitoring::Value};

use super::*;

async fn start(limits: TenantsSection) -> Node {
    World::new().builder().register(Notebook).tenant_limits(limits).start().await.unwrap()
}

/// Returns how many of 100 simultaneous commands are admitted.
async fn admitted(handle: &TenantNode) -> usize {
    let entity = handle.entity::<Notebook>("flood").unwrap();
    let sent: Vec<_> = (0..100).map(|_| entity.ask(Read).into_future()).collect();
    join_all(sent).await.iter().flatten().count()
}

#[tokio::test(start_paused = true)]
async fn each_tenant_gets_its_own_rate() {
    let loader = Loader::new().set("tenants.commands_per_s", "10");
    let config = loader.set("tenants.overrides", "acme2=40, free=0").load().unwrap();
    let node = start(config.tenants).await;
    let [acme, larger, default] = tenants(&node);
    for (handle, rate) in
        [(&acme, 10), (&larger, 40), (&default, 100), (&node.tenant(tenant("free")), 100)]
    {
        assert_eq!(admitted(handle).await, rate, "{handle:?}");
    }
    let entity = acme.entity::<Notebook>("k").unwrap();
    let error = entity.tell(note("lost")).unwrap_err();
    assert!(error.is_transient() && error.commit_status() == CommitStatus::None);
    let AskError::RateLimited { tenant: limited, retry_after } = error else { panic!("{error}") };
    assert_eq!((limited, retry_after), (tenant("acme"), millis(100)));
    sleep(retry_after).await;
    assert_eq!(admitted(&acme).await, 1);

    let is_acme = |it: &&duractor::monitoring::Series| it.labels == [("tenant", "acme".into())];
    let metrics = node.metrics();
    assert!(matches!(metrics.iter().find(is_acme).unwrap().value, Value::Counter(190)));
    node.set_tenant_limits(&TenantsSection::default().with_override(Tenant::DEFAULT, 5));
    assert_eq!((admitted(&acme).await, admitted(&default).await), (100, 5));
}

#[tokio::test(start_paused = true)]
async fn accepted_work_is_never_limited() {
    let node = start(TenantsSection::per_second(1)).await;
    let [acme, ..] = tenants(&node);
    acme.entity::<Notebook>("from").unwrap().ask(Spread("to".into())).await.unwrap();
    assert_eq!(admitted(&acme).await, 0);
    settle().await;
    assert_eq!(read(&acme, "to").await, ["asked", "delivered", "sent"]);
}

#[tokio::test(start_paused = true)]
async fn transaction_is_admitted_as_a_whole() {
    let node = start(TenantsSection::per_second(1)).await;
    let [acme, ..] = tenants(&node);
    let run = || {
        let mut transaction = acme.transaction();
        for key in ["a", "b", "c"] {
            transaction.ask(&acme.entity::<Notebook>(key).unwrap(), note("t"));
        }
        transaction.run()
    };
    run().await.unwrap();
    sleep(secs(2)).await;
    assert_err!(run().await, TransactionError::Failed { error: AskError::RateLimited { .. }, .. });
}

#[test]
fn invalid_overrides_name_the_cause() {
    for (text, cause) in [("acme", "rate is missing"), ("a/b=1", "'/'"), ("a=-1", "whole number")] {
        let error = Loader::new().set("tenants.overrides", text).load().unwrap_err().to_string();
        assert!(error.contains("tenants.overrides") && error.contains(cause), "{error}");
    }
}
