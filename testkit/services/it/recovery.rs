//! Complete nodes that find the last write in their log damaged.

use crate::common::*;

const TIMEOUT: Duration = secs(30);
/// The text of the write that is damaged, by which it is found in the log.
const TEXT: &str = "the last acknowledged write";

#[derive(Event)]
struct Noted(String);

#[derive(Command)]
#[command(reply = u64)]
struct Note(String);

struct Notes;

impl EventSourced for Notes {
    const KIND: &'static str = "notes";
    type State = u64;
    type Event = Noted;
    type Commands = (Note,);

    fn apply(count: &mut u64, _: &Noted) {
        *count += 1;
    }
}

handler!(Notes, Note, |_, Note(text), _| Self::persist(Noted(text)).reply(|count| *count));

fn sim() -> Sim {
    Sim::new(|node, _: &World| node.register(Notes))
}

/// Writes a note as soon as that is possible, and returns the number of notes.
async fn note(world: &World, text: &str) -> u64 {
    world.advance(secs(5)).await;
    world.ask::<Notes, _>("one", Note(text.into())).await.unwrap()
}

/// Stops node 3, writes once, waits for `idle`, kills nodes 1 and 2, and flips a bit of the write
/// in node 1's log.
async fn damage_last_write(world: &World, idle: Duration) {
    world.shut_down(3).await;
    assert_eq!(note(world, TEXT).await, 1);
    world.advance(idle).await;
    world.kill(1);
    world.kill(2);
    let disk = world.disk(1);
    let found = disk.files().into_iter().find_map(|(path, _)| {
        let bytes = disk.peek(&path).filter(|_| path.starts_with("/data/log"))?;
        Some((path, bytes.windows(TEXT.len()).position(|text| text == TEXT.as_bytes())?))
    });
    let (path, at) = found.expect("node 1 has the write");
    assert!(disk.flip_bit(&path, at as u64, 0));
    world.restart(1);
}

/// Waits until node 1 reports that it is waiting for `absent`.
async fn expect_waiting_for(world: &World, absent: &str) {
    world.advance(secs(4)).await;
    let status = world.cluster(1).expect("node 1 has opened its log").status();
    assert!(!status.ready);
    assert!(status.groups.iter().all(|group| group.waiting_for == [absent]), "{status:?}");
    let expected = format!("not ready: waiting for node {absent}, which may have acknowledged");
    assert!(status.problems[0].starts_with(&expected), "{:?}", status.problems);
}

/// The durability mark lets node 1 report the damage and rejoin with an empty disk, instead of
/// discarding the write as a torn tail.
#[test]
fn write_that_is_damaged_after_idle_time_survives() {
    passes(sim(), 1, async |world: World| {
        damage_last_write(&world, secs(3)).await;
        world.restart(3);
        world.advance(secs(4)).await;
        world.restart(2);
        world.until("node 1 rejoins", TIMEOUT, async || world.is_up(1)).await;
        assert_eq!(world.cluster(1).unwrap().me().incarnation, 2);
        assert_eq!(note(&world, "next").await, 2);
    });
}

#[test]
fn write_that_is_damaged_before_its_mark_survives() {
    passes(sim(), 1, async |world: World| {
        damage_last_write(&world, Duration::ZERO).await;
        world.restart(3);
        expect_waiting_for(&world, "2.1").await;
        world.restart(2);
        assert_eq!(note(&world, "next").await, 2);
    });
}

#[test]
fn operator_ends_the_wait_for_an_absent_node() {
    passes(sim(), 1, async |world: World| {
        damage_last_write(&world, Duration::ZERO).await;
        world.restart(2);
        expect_waiting_for(&world, "3.1").await;
        let cluster = world.cluster(1).unwrap();
        assert_eq!(cluster.skip_absent_voters().len(), cluster.status().groups.len());
        assert_eq!(note(&world, "next").await, 2);
    });
}

#[test]
fn configured_limit_ends_the_wait_for_an_absent_node() {
    passes(sim().config("recovery.wait_ms", 6_000), 1, async |world: World| {
        damage_last_write(&world, Duration::ZERO).await;
        world.restart(2);
        expect_waiting_for(&world, "3.1").await;
        assert_eq!(note(&world, "next").await, 2);
    });
}
