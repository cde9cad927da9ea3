//! State and output that are never stored.

use duractor::{
    activity::{ActivityError, ActivitySettings, Attempt, Finished},
    watch::{Live, Subscription},
};
use futures_util::StreamExt;
use tokio::time::{sleep, timeout};

use crate::common::*;

#[derive(Debug, PartialEq, Event)]
struct Word(String);

#[derive(Debug, PartialEq, Event)]
struct Typing;

commands! {
    /// Emits words of this length, one every 10 ms. This many attempts fail after two words.
    struct Speech { words: u32, bytes: usize, failures: u32 } -> ();
}

struct Room;

#[entity(kind = "room")]
impl Room {
    fn apply((): &mut (), _: &Word) {}

    #[command]
    fn enter(#[unstored] present: &mut u64) -> u64 {
        *present += 1;
        *present
    }

    #[command]
    fn whisper(text: String) -> Effect<Self, ()> {
        Effect::reply(()).emit(Typing).emit(Word(text))
    }

    #[command]
    fn speak(words: u32, bytes: usize, failures: u32) -> Effect<Self, ()> {
        Effect::reply(()).call(Speech { words, bytes, failures })
    }

    #[handle]
    fn spoken(_: Finished<Speech>) {}
}

async fn speak(speech: Speech, attempt: Attempt) -> Result<(), ActivityError> {
    for place in 0..speech.words {
        if place == 2 && attempt.number() <= speech.failures {
            return Err("it broke off".into());
        }
        attempt.emit(Word(format!("{place:0width$}", width = speech.bytes)))?;
        sleep(millis(10)).await;
    }
    Ok(())
}

fn sim() -> Sim {
    Sim::new(|node, _: &World| node.register(Room).activity(ActivitySettings::default(), speak))
}

/// Returns the room through a node that does not own it, and its owner.
async fn room(world: &World) -> (EntityRef<Room>, u32) {
    let room = |node| world.node(node).unwrap().entity::<Room>("a").unwrap();
    room(1).pending_work().await.unwrap();
    let owner = room(1).owner().unwrap().0;
    (room(owner % 3 + 1), owner)
}

/// Describes the items that arrive until there is a pause.
async fn read(output: &mut Subscription<Word>) -> String {
    let mut text = String::new();
    while let Ok(item) = timeout(secs(20), output.next()).await {
        text += &match item.unwrap().unwrap() {
            Live::Started { .. } => "[".into(),
            Live::Value { value: Word(word), .. } => format!("{} ", word.parse::<u32>().unwrap()),
            Live::Ended { .. } => "]".into(),
            Live::Missed { .. } => "?".into(),
        };
    }
    text
}

fn words(places: std::ops::Range<u32>) -> String {
    places.map(|place| format!("{place} ")).collect()
}

#[test]
fn unstored_state_writes_nothing_and_starts_empty_after_a_move() {
    passes(sim(), 1, async |world: World| {
        let (room, owner) = room(&world).await;
        for count in 1..=3 {
            assert_eq!(world.entity::<Room>("a").enter().await.unwrap(), count);
        }
        assert_eq!(world.entity::<Room>("b").enter().await.unwrap(), 1);
        let node = world.node(owner % 3 + 1).unwrap();
        assert!(node.inspect().entity(room.id()).await.unwrap().is_none());
        world.crash(owner);
        assert_eq!(world.entity::<Room>("a").enter().await.unwrap(), 1);
    });
}

#[test]
fn transactions_and_stale_reads_reject_unstored_state() {
    passes(sim(), 1, async |world: World| {
        let (room, owner) = room(&world).await;
        assert_eq!(room.enter().await.unwrap(), 1);
        let stale = room.enter().stale().await;
        assert!(matches!(stale, Err(AskError::NotARead { .. })), "{stale:?}");
        let mut transaction = world.node(owner).unwrap().transaction();
        let _ = transaction.ask(&room, Enter);
        assert_mentions(&transaction.run().await.err().unwrap().to_string(), &["unstored"]);
        assert_eq!(room.enter().await.unwrap(), 2);
    });
}

#[test]
fn subscribers_are_told_when_an_attempt_starts_over() {
    passes(sim(), 1, async |world: World| {
        let (room, _) = room(&world).await;
        let client = world.connect_client().await.unwrap().entity::<Room>("a").unwrap();
        let mut on_node = Subscription::to(&room).await.unwrap();
        let mut in_client = Subscription::to(&client).await.unwrap();
        room.speak(4, 1, 1).await.unwrap();
        let texts = tokio::join!(read(&mut on_node), read(&mut in_client));
        assert_eq!(<[_; 2]>::from(texts), ["[0 1 ][0 1 2 3 ]"; 2]);
    });
}

#[test]
fn late_subscriber_gets_only_the_current_attempt() {
    passes(sim(), 1, async |world: World| {
        let (room, _) = room(&world).await;
        room.whisper("7".into()).await.unwrap();
        room.speak(500, 1, 1).await.unwrap();
        world.advance(secs(3)).await;
        let mut output = Subscription::to(&room).await.unwrap();
        assert_eq!(read(&mut output).await, format!("[{}]", words(0..500)));
        assert_eq!(read(&mut Subscription::to(&room).await.unwrap()).await, "");
    });
}

#[test]
fn subscription_follows_a_failover() {
    passes(sim(), 1, async |world: World| {
        let (room, owner) = room(&world).await;
        let mut output = Subscription::to(&room).await.unwrap();
        room.speak(100, 1, 0).await.unwrap();
        let crash = async {
            sleep(millis(300)).await;
            world.crash(owner);
        };
        let (text, ()) = tokio::join!(read(&mut output), crash);
        let (first, second) = text.rsplit_once('[').unwrap();
        assert_mentions(first, &["[0 1 2 ", "]"]);
        assert_eq!(second, format!("{}]", words(0..100)));
    });
}

#[test]
fn slow_subscriber_delays_nobody_and_learns_what_it_has_missed() {
    passes(sim(), 1, async |world: World| {
        let (room, _) = room(&world).await;
        let mut slow = Subscription::to(&room).await.unwrap();
        let mut stalled = Subscription::to(&room).await.unwrap();
        let mut fast = Subscription::to(&room).await.unwrap();
        room.speak(100, 60_000, 0).await.unwrap();
        let late = async {
            sleep(millis(600)).await;
            read(&mut slow).await
        };
        let (fast, slow) = tokio::join!(read(&mut fast), late);
        assert_eq!(fast, format!("[{}]", words(0..100)));
        assert!(slow.starts_with("?[?") && slow.ends_with(&(words(60..100) + "]")), "{slow}");
        assert_eq!(read(&mut stalled).await, "?");
    });
}

#[test]
fn handler_emits_without_a_write_and_a_large_value_is_refused() {
    passes(sim(), 1, async |world: World| {
        let (room, owner) = room(&world).await;
        let mut output = Subscription::to(&room).await.unwrap();
        room.whisper("7".into()).await.unwrap();
        let error = room.whisper("7".repeat(70_000)).await.unwrap_err();
        assert_mentions(&error.to_string(), &["Word", "65536"]);
        assert_eq!(read(&mut output).await, "7 ");
        assert!(world.node(owner).unwrap().inspect().entity(room.id()).await.unwrap().is_none());
    });
}

#[test]
fn deletion_ends_the_output_and_the_unstored_state() {
    // The call has either emitted values before the deletion, or has yet to make its next attempt.
    for failures in [0, 1] {
        passes(sim(), 1, async |world: World| {
            let (room, _) = room(&world).await;
            room.enter().await.unwrap();
            room.speak(100, 1, failures).await.unwrap();
            world.advance(millis(100)).await;
            assert!(room.delete().await.unwrap());
            assert_eq!(room.enter().await.unwrap(), 1);
            let mut output = Subscription::to(&room).await.unwrap();
            assert_eq!(read(&mut output).await, "");
            room.speak(2, 1, 0).await.unwrap();
            assert_eq!(read(&mut output).await, "[0 1 ]");
        });
    }
}
