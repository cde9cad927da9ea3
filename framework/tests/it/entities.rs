//! Tests of the basic command path: ask, persist, commit, reply and recover.

use crate::common::*;

#[tokio::test(start_paused = true)]
async fn commands_get_replies_and_events_are_recovered() {
    let (world, node, one) = one_account().await;
    assert_eq!(one.ask(Add { by: 2 }).await.unwrap(), 2);
    assert_eq!(one.ask(Add { by: 3 }).await.unwrap(), 5);
    assert_eq!(one.ask(AddMany { each: vec![1, 1] }).await.unwrap(), Ok(7));
    assert_eq!(one.ask(Revision {}).await.unwrap(), 4);
    assert_eq!(total(&node, "two").await, 0);
    let node = world.restart(&node).await;
    let one = account(&node, "one");
    assert_eq!(one.ask(Get {}).await.unwrap(), 7);
    assert_eq!(one.ask(Revision {}).await.unwrap(), 4);
    assert_eq!(one.ask(Add { by: 1 }).await.unwrap(), 8);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_fail_with_typed_errors() {
    let (_, node, one) = one_account().await;
    let error = one.ask(NotTaken).await.unwrap_err();
    assert!(matches!(&error, AskError::UnknownCommand { command, .. } if command == "NotTaken"));
    assert_eq!(error.commit_status(), CommitStatus::None);
    assert!(matches!(node.entity::<Account>(""), Err(AskError::InvalidId(_))));
    let long = "x".repeat(256);
    assert!(matches!(node.entity::<Account>(&long), Err(AskError::InvalidId(_))));
    finish(node).await;

    let twice = World::new().builder().register(Account::default()).register(Account::default());
    let rejected = twice.start().await.err();
    assert!(matches!(rejected, Some(NodeError::DuplicateKind { kind: "account" })));
    let none = World::new().builder().start().await.unwrap();
    assert!(matches!(none.entity::<Account>("one"), Err(AskError::NotRegistered { .. })));
}

/// Listing works for any page size and any number of entities of other kinds.
#[tokio::test(start_paused = true)]
async fn all_entities_of_a_kind_are_listed() {
    let world = World::new();
    for n in 0..6000 {
        let entity = EntityId::new("other", &n.to_string()).unwrap();
        let batch = batch(&entity, Term(0), seq(0), NewEvent::new("written", 1, ""));
        world.journal.append(batch).await.unwrap();
    }
    let node = world.start().await;
    assert!(node.keys::<Account>(None, 9).await.unwrap().is_empty());
    let mut keys: Vec<_> = (0..20).map(|n| format!("k{n}")).collect();
    keys.sort();
    for key in &keys {
        account(&node, key).ask(Add { by: 1 }).await.unwrap();
    }
    total(&node, "only asked").await;
    for max in [1, 7, 20, 99] {
        let mut found: Vec<String> = Vec::new();
        while found.len() <= keys.len() {
            let page = node.keys::<Account>(found.last().map(String::as_str), max).await.unwrap();
            let is_last = page.len() < max;
            found.extend(page);
            if is_last {
                break;
            }
        }
        found.sort();
        assert_eq!(found, keys, "{max} at a time");
    }
    assert_err!(node.keys::<Account>(Some(""), 9).await, AskError::InvalidId(_));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn tell_executes_the_command() {
    let (_, node, one) = one_account().await;
    one.tell(Add { by: 4 }).unwrap();
    assert_eq!(one.ask(Get {}).await.unwrap(), 4);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn expected_revision_is_checked() {
    let (_, node, one) = one_account().await;
    one.ask(Add { by: 4 }).expected_revision(seq(0)).await.unwrap();
    let result = one.ask(Add { by: 4 }).expected_revision(seq(0)).await;
    assert_err!(result, AskError::RevisionMismatch { expected: Seq(0), actual: Seq(1) });
    assert_eq!(one.ask(Add { by: 4 }).expected_revision(seq(1)).await.unwrap(), 8);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn stashed_commands_wait_and_then_go_first() {
    let (_, node, one) = one_account_with(EntitySettings::default().stash(2)).await;
    let asks: Vec<_> = (0..3).map(|_| spawn_ask(one.ask(WhenPositive {}))).collect();
    one.ask(Get {}).await.unwrap();
    one.ask(Add { by: 7 }).await.unwrap();
    let mut replies = Vec::new();
    for ask in asks {
        replies.push(ask.await.unwrap());
    }
    assert!(matches!(replies[..2], [Ok(7), Ok(7)]), "{replies:?}");
    assert!(matches!(replies[2], Err(AskError::LimitReached { limit: 2, .. })), "{replies:?}");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn side_effects_and_messages_run_after_commit() {
    let (world, node, one) = one_account().await;
    let two = account(&node, "two");
    world.journal.hold();
    let forward = one.ask(Forward { key: "two".into(), by: 5 }).into_future();
    let send = one.ask(Transfer { key: "two".into(), by: 6 }).into_future();
    tokio::task::yield_now().await;
    assert_eq!(two.ask(Get {}).await.unwrap(), 0, "nothing is committed yet");
    world.journal.release();
    forward.await.unwrap();
    send.await.unwrap();
    // Shutdown waits for side effects.
    let kinds = account(&node, "two");
    sleep(millis(1)).await;
    assert_eq!(kinds.ask(Get {}).await.unwrap(), 11);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn side_effect_of_rejected_command_does_not_run() {
    let (world, node, one) = one_account().await;
    let two = account(&node, "two");
    world.journal.fail_appends(1, disk_full());
    assert_commit_status!(one.ask(Forward { key: "two".into(), by: 5 }).await, None);
    sleep(secs(1)).await;
    assert_eq!(two.ask(Get {}).await.unwrap(), 0);
    assert_eq!(one.ask(Get {}).await.unwrap(), 0);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn timers_fire_are_replaced_and_cancelled() {
    let (_, node, one) = one_account_with(EntitySettings::default().timers(2)).await;
    let later = |name: &str, after_ms, by| AddLater { name: name.into(), after_ms, by };
    one.ask(later("a", 1000, 1)).await.unwrap();
    one.ask(later("b", 1000, 10)).await.unwrap();
    let third = one.ask(later("c", 1000, 100)).await.unwrap_err();
    assert!(matches!(&third, AskError::LimitReached { what, .. } if what == "timers"), "{third}");
    one.ask(CancelLater { name: "b".into() }).await.unwrap();
    one.ask(later("a", 3000, 2)).await.unwrap();
    let wait = |ms| sleep(millis(ms));
    wait(2000).await;
    assert_eq!(one.ask(Get {}).await.unwrap(), 0, "one timer was cancelled and the other replaced");
    wait(1001).await;
    assert_eq!(one.ask(Get {}).await.unwrap(), 2);
    // The timer names are free again.
    one.ask(later("b", 1, 0)).await.unwrap();
    one.ask(later("c", 1, 0)).await.unwrap();
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn oversized_batch_is_rejected_and_entity_continues() {
    let limits = Limits { max_batch_events: 3, ..Default::default() };
    let node = World::with(1, limits).start().await;
    let one = account(&node, "one");
    let error = one.ask(AddMany { each: vec![1; 4] }).await.unwrap_err();
    assert!(matches!(error, AskError::Journal(_)), "{error}");
    assert_eq!(error.commit_status(), CommitStatus::None);
    assert_eq!(one.ask(AddMany { each: vec![1; 3] }).await.unwrap(), Ok(3));
    finish(node).await;
}

/// Uses the real log and the real snapshot store.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_survives_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let settings = EntitySettings::default().snapshot_every(10).delete_events(true);
    let start = || {
        let account = Account { settings: settings.clone() };
        Node::builder(dir.path()).register(account).start()
    };
    for round in 0..3i64 {
        let node = start().await.unwrap();
        assert!(start().await.is_err(), "only one node can use the directory at a time");
        let mut asks = Vec::new();
        for key in 0..20 {
            let entity = account(&node, &format!("k{key}"));
            assert_eq!(entity.ask(Get {}).await.unwrap(), round * 15);
            for n in 0..15 {
                let id = request(&format!("{round}-{n}"));
                asks.push(spawn_ask(entity.ask(Add { by: 1 }).request_id(id)));
            }
            let again = entity.ask(Add { by: 1 }).request_id(request("0-3")).await.unwrap();
            assert_eq!(
                again, 4,
                "a duplicate gets the original reply, even after events were deleted"
            );
        }
        all_succeed(asks).await;
        finish(node).await;
    }
}

/// A node validates its registrations before it forms or joins a cluster.
#[tokio::test]
async fn node_that_cannot_start_forms_no_cluster() {
    let data = tempfile::tempdir().unwrap();
    let node_dir = data.path().join("node");
    let config = Loader::new()
        .set("node.data_dir", node_dir.display().to_string())
        .set("net.listen", "127.0.0.1:0")
        .set("net.insecure", "true");
    let builder = Node::clustered(config.load().unwrap()).bootstrap(true);
    let twice = builder.register(Account::default()).register(Account::default());
    assert_err!(twice.start().await, NodeError::DuplicateKind { kind: "account" });
    assert!(!node_dir.exists(), "nothing was written");
}
