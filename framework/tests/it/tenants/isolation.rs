//! What a tenant's handle and entities can reach.

use super::*;

async fn start(world: &World) -> Node {
    world.builder().register(Notebook).start().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn same_key_and_request_id_are_unrelated_in_each_tenant() {
    let node = start(&World::new()).await;
    let mut idempotency_keys = BTreeSet::new();
    for handle in tenants(&node) {
        let (name, entity) = (handle.tenant().to_string(), handle.entity::<Notebook>("k").unwrap());
        assert_eq!(entity.ask(note(&name)).request_id(request("r")).await.unwrap(), 1);
        let (tenant, key, idempotency) = entity.ask(Who).request_id(request("w")).await.unwrap();
        assert_eq!((tenant, key), (name.clone(), "k".to_owned()));
        assert!(idempotency_keys.insert(idempotency.unwrap()));
        assert_eq!(read(&handle, "k").await, [name]);
        assert!(matches!(handle.entity::<Notebook>("acme\u{1f}k"), Err(AskError::InvalidId(_))));
        assert!(handle.keys::<Notebook>(Some("acme\u{1f}k"), 9).await.is_err());
        assert!(handle.lock("acme\u{1f}k").is_err() && handle.barrier("acme\u{1f}k", 2).is_err());
    }
    assert!(idempotency_keys.contains("w"));
    assert_eq!(node.entity::<Notebook>("k").unwrap().ask(Read).await.unwrap(), ["default"]);
}

#[tokio::test(start_paused = true)]
async fn keys_are_listed_by_tenant_in_pages() {
    let node = start(&World::new()).await;
    let own =
        |handle: &TenantNode| Vec::from_iter((0..7).map(|n| format!("{n} of {}", handle.tenant())));
    for handle in tenants(&node) {
        for key in own(&handle) {
            write(&handle, &key, "t").await;
        }
    }
    for handle in tenants(&node) {
        let mut listed = Vec::<String>::new();
        for _ in 0..5 {
            let page = handle.keys::<Notebook>(listed.last().map(String::as_str), 2).await;
            listed.extend(page.unwrap());
        }
        listed.sort();
        assert_eq!(listed, own(&handle));
    }
    assert_eq!(node.keys::<Notebook>(None, 99).await.unwrap().len(), 7);
    let listed = node.inspect().tenants().await.items;
    let counts: Vec<_> = listed.iter().map(|it| (it.tenant.as_str(), it.entities)).collect();
    assert_eq!(counts, [("default", 7), ("acme", 7), ("acme2", 7)]);
}

#[tokio::test(start_paused = true)]
async fn queries_see_one_tenant_whatever_their_conditions_and_cursor() {
    let node = start(&World::new()).await;
    let query = EventQuery::of::<Notebook>;
    let foreign = node.tenant(tenant("acme2")).events_of(query()).started().await.unwrap().cursor();
    for handle in tenants(&node) {
        write(&handle, "k", "t").await;
        write(&handle, "gone", "t").await;
        handle.entity::<Notebook>("gone").unwrap().delete().await.unwrap();
    }
    // The events before a deletion are reclaimed.
    settle().await;
    for handle in tenants(&node) {
        for (query, count) in [
            (query(), 2),
            (query().key("k").tenant(&tenant("acme2")), 1),
            // Deletions match any tag.
            (query().tag("none"), 1),
            (query().key_prefix("acme"), 0),
            (query().key("acme2\u{1f}k"), 0),
        ] {
            let events = handle.events_of(query).after(foreign.clone());
            let changes: Vec<_> = events.try_collect().await.unwrap();
            let found: Vec<_> = changes.iter().map(|change| change.tenant()).collect();
            assert_eq!(found, vec![handle.tenant().clone(); count]);
        }
    }
    assert_eq!(node.events_of(query()).try_collect::<Vec<_>>().await.unwrap().len(), 6);
}

#[tokio::test(start_paused = true)]
async fn effects_stay_in_the_tenant_across_a_restart() {
    let world = World::new();
    let env = env_with(WallClock::starting_at(1_000_000_000_000));
    let start = || world.builder().env(env.clone()).register(Notebook).start();
    let node = start().await.unwrap();
    let sender = node.tenant(tenant("acme")).entity::<Notebook>("from").unwrap();
    let stored_key = Spread("acme2\u{1f}to".into());
    let error = assert_err!(sender.ask(stored_key).await, AskError::InvalidId(_));
    assert_mentions(&error.to_string(), &["use `local_key`"]);
    sender.ask(Spread("to".into())).await.unwrap();
    sleep(millis(100)).await;
    node.kill().await;

    let node = start().await.unwrap();
    settle().await;
    // The wakeup index, and not this test, has started the sender.
    assert_eq!(sender.local_history(Seq(1), 9).await.unwrap().len(), 2);
    let [acme, others @ ..] = tenants(&node);
    assert_eq!(read(&acme, "to").await, ["asked", "delivered", "sent"]);
    assert_eq!(read(&acme, "from").await, ["arrived at /acme/notebook/to", "reminded"]);
    for other in others {
        assert_eq!(other.keys::<Notebook>(None, 9).await.unwrap(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn transactions_and_their_request_ids_are_scoped() {
    let node = start(&World::new()).await;
    // The second run is a duplicate.
    for handle in tenants(&node).iter().flat_map(|handle| [handle, handle]) {
        let mut transaction = handle.transaction().request_id(request("r"));
        for key in ["a", "b", "c", "d", "e"] {
            transaction.ask(&handle.entity::<Notebook>(key).unwrap(), note("t"));
        }
        transaction.run().await.unwrap();
        assert_eq!(read(handle, "e").await, ["t"]);
    }
    let [acme, other, _] = tenants(&node);
    let mut transaction = acme.transaction();
    transaction.ask(&other.entity::<Notebook>("a").unwrap(), note("foreign"));
    assert!(matches!(transaction.run().await, Err(TransactionError::Invalid { .. })));
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Label(String);

impl Storable for Label {
    const KIND: &'static str = "label";
}

#[tokio::test(start_paused = true)]
async fn each_tenant_has_its_own_store() {
    let node = World::new().builder().store::<Label>().start().await.unwrap();
    let stores = tenants(&node).map(|it| (it.store::<Label>().unwrap(), it.tenant().to_string()));
    for (store, name) in &stores {
        store.transaction().with(store.save("k", Label(name.clone()))).commit().await.unwrap();
    }
    for (store, name) in &stores {
        assert_eq!(store.get("k").await.unwrap().unwrap().value.0, *name);
        assert_eq!(store.keys("", None, 9).await.unwrap().entries.len(), 1);
        assert!(store.keys("acme", None, 9).await.unwrap().entries.is_empty());
    }
    let [(acme, _), (other, _), _] = &stores;
    let error = acme.transaction().with(other.delete("k")).commit().await.unwrap_err();
    assert!(matches!(error, StoreError::Transaction(TransactionError::Invalid { .. })), "{error}");
}

#[tokio::test(start_paused = true)]
async fn each_tenant_has_its_own_locks() {
    let node = start(&World::new()).await;
    let mut guards = Vec::new();
    for handle in tenants(&node) {
        let lock = handle.lock("door").unwrap();
        guards.push(lock.try_acquire(secs(1)).await.unwrap());
        assert_eq!((lock.name(), guards[0].name()), ("door", "door"));
    }
    let session = node.tenant(tenant("acme")).open_session(Default::default());
    assert!(session.lock("door").unwrap().try_acquire(secs(60)).await.is_err());
    drop(guards);
    drop(session.lock("door").unwrap().try_acquire(secs(1)).await.unwrap());
}

/// Counts each notebook's events in the account with the same tenant and key.
struct Counting(Arc<Mutex<Vec<String>>>);

impl Projection for Counting {
    const NAME: &'static str = "counting";
    type Entity = Notebook;

    async fn project(&self, chunk: Chunk<Noted>, worker: &Singleton) -> Result<(), BoxError> {
        for one in chunk.events {
            let account = worker.entity_in::<Account>(&one.tenant(), one.local_key())?;
            account.ask(Add { by: 1 }).await?;
        }
        Ok(())
    }

    async fn deleted(
        &self,
        deletion: duractor::projection::Deletion,
        _: &Singleton,
    ) -> Result<(), BoxError> {
        self.0.lock().unwrap().push(format!("{} {}", deletion.tenant(), deletion.local_key()));
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn projections_see_the_tenant() {
    let deleted = Arc::<Mutex<Vec<String>>>::default();
    let builder = World::new().builder().register(Notebook).register(Account::default());
    let node = builder.projection(Counting(deleted.clone())).start().await.unwrap();
    for (handle, events) in tenants(&node).iter().zip(1..) {
        for _ in 0..events {
            write(handle, "k", "t").await;
        }
        settle().await;
        assert_eq!(handle.entity::<Account>("k").unwrap().ask(Get {}).await.unwrap(), events);
    }
    let [acme, other, _] = tenants(&node);
    acme.entity::<Notebook>("k").unwrap().delete().await.unwrap();
    settle().await;
    other.entity::<Notebook>("k").unwrap().erase().await.unwrap();
    settle().await;
    assert_eq!(*deleted.lock().unwrap(), ["acme k", "acme2 k"]);
}
