//! Values that are stored in chunks.

use duractor::store::{MAX_VALUE_BYTES, StoreEntity};

use super::*;

/// Returns the number of chunks that the journal has for a key.
async fn chunks(world: &World, key: &str) -> usize {
    let records = world.journal.replay(&EntityId::new("note", key).unwrap(), ReplayRange::ALL);
    records.try_concat().await.unwrap().iter().filter(|it| &*it.event.name == "chunk").count()
}

#[tokio::test(start_paused = true)]
async fn largest_value_is_stored_in_small_events_and_freed_when_replaced() {
    let (world, env) = (World::new(), env());
    let (node, notes) = start(world.builder().env(env.clone())).await;
    let value = large('a', 64 * 1024);
    notes.save("a", value.clone()).await.unwrap();
    settle().await;
    node.kill().await;
    assert_eq!(chunks(&world, "a").await, 257);

    let (node, notes) = start(world.builder().env(env)).await;
    assert!(notes.get("a").await.unwrap().unwrap().value == value);
    let too_large = notes.save("a", Note { text: "x".repeat(MAX_VALUE_BYTES) }).await;
    assert!(matches!(too_large, Err(StoreError::TooLarge)));
    assert_err!(notes.save("a", large('b', 600)).if_absent().await, StoreError::Conflict { .. });
    assert_eq!(chunks(&world, "a").await, 257, "neither was uploaded");

    notes.save("a", large('b', 600)).await.unwrap();
    notes.save("b", large('b', 600)).await.unwrap();
    settle().await;
    assert_eq!((chunks(&world, "a").await, chunks(&world, "b").await), (3, 3));
    notes.save("a", note("small")).await.unwrap();
    notes.delete("b").await.unwrap();
    settle().await;
    assert_eq!((chunks(&world, "a").await, chunks(&world, "b").await), (0, 0));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn crash_during_upload_leaves_the_old_value_and_no_garbage() {
    for (old, kept) in [(None, 0), (Some(note("small")), 0), (Some(large('o', 600)), 3)] {
        let (world, env) = (World::new(), env());
        let (node, notes) = start(world.builder().env(env.clone())).await;
        if let Some(old) = old.clone() {
            notes.save("a", old).await.unwrap();
        }
        let mut save = notes.save("a", large('n', 8000)).into_future();
        while chunks(&world, "a").await <= kept {
            assert!(futures_util::poll!(&mut save).is_pending());
            tokio::task::yield_now().await;
        }
        node.kill().await;
        drop(save);

        let (node, notes) = start(world.builder().env(env)).await;
        assert!(chunks(&world, "a").await > kept);
        sleep(secs(240)).await;
        assert_eq!(chunks(&world, "a").await, kept);
        let changes: Vec<_> = node.events_of(Store::<Note>::changes()).try_collect().await.unwrap();
        assert_eq!(changes.last().unwrap().event().is_some(), old.is_some());
        assert!(text(&notes, "a").await == old.map(|old| old.text));
        let entity = node.entity::<StoreEntity<Note>>("a").unwrap();
        assert!(entity.pending_work().await.unwrap().reminders.is_empty());
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn reader_never_sees_a_mix_of_concurrent_writes() {
    let (node, notes) = start(World::new().builder()).await;
    let values = [large('a', 1300), large('b', 1300), note("small")];
    notes.save("k", values[0].clone()).await.unwrap();
    let write = async |first: usize| {
        for n in first..first + 4 {
            notes.save("k", values[n % 3].clone()).await.unwrap();
        }
    };
    let read = async {
        for _ in 0..12 {
            assert!(values.contains(&notes.get("k").await.unwrap().unwrap().value));
        }
    };
    join(join(write(0), write(1)), read).await;
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn export_has_the_chunks() {
    let (from, notes) = start(World::new().builder()).await;
    notes.save("a", large('o', 260)).await.unwrap();
    let version = notes.save("a", large('n', 260)).await.unwrap();
    settle().await;
    let lines = from.export(Selection::default()).await.unwrap();
    let lines = lines.map_ok(Vec::from).try_concat().await.unwrap();

    let (to, notes) = start(World::new().builder()).await;
    to.import(Import::read(&lines[..], tempfile::tempfile).unwrap()).await.unwrap();
    let found = notes.get("a").await.unwrap().unwrap();
    assert!(found.value == large('n', 260) && found.version == version);
    finish(from).await;
    finish(to).await;
}
