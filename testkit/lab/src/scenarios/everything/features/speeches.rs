//! An activity with limits and live output, whose first attempt fails while a task of it goes on.
//!
//! - A subscriber sees each attempt's words in order, and no other attempt's among them.
//! - No node runs two attempts of one key at once, and every call ends.

use duractor::{
    activity::{
        ActivityError, ActivitySettings, Attempt, CallOptions, Finished, Limit, with_state,
    },
    watch::{Live, Subscription},
};

use super::super::{entities::ASK_TIMEOUT, prelude::*};

const KEYS: u64 = 2;
const WORDS: u64 = 8;
const WORD_MS: u64 = 10;
/// How long a subscriber stays on one node.
const VISIT: Duration = Duration::from_millis(600);

/// A random number for the attempt, and the word's place.
#[derive(Debug, Clone, Copy, PartialEq, Event)]
struct Word(u64, u64);

commands! {
    struct Speech(u64) -> ();
}

struct Speaker;

#[duractor::entity(kind = "speaker")]
impl Speaker {
    fn apply((): &mut (), _: &Word) {}

    #[command]
    fn speak(number: u64) -> Effect<Self, ()> {
        let options = CallOptions::default().key(&(number % KEYS).to_string());
        Effect::reply(()).call(Speech(number % KEYS)).with_options(options.priority(number as i8))
    }

    #[handle]
    fn spoken(_: Finished<Speech>) {}
}

/// The locks of the keys in one process.
type Keys = Arc<[tokio::sync::Mutex<()>; KEYS as usize]>;

async fn speak(keys: Keys, Speech(key): Speech, attempt: Attempt) -> Result<(), ActivityError> {
    let _held = keys[key as usize].try_lock().expect("two attempts of one key run at once");
    let (id, is_first) = (attempt.node().await.env().entropy.next_u64(), attempt.number() == 1);
    let words = tokio::spawn(async move {
        for place in 0..WORDS {
            attempt.emit(Word(id, place))?;
            wait(WORD_MS).await;
        }
        Ok(())
    });
    if is_first {
        wait(2 * WORD_MS).await;
        return Err(ActivityError::retry_after(
            "too many requests",
            Duration::from_millis(WORD_MS),
        ));
    }
    words.await?
}

pub(super) fn register(builder: NodeBuilder) -> NodeBuilder {
    let settings = ActivitySettings::default()
        .backoff(Duration::ZERO, Duration::from_millis(100))
        .limit(Limit::default().rate(80, Duration::from_secs(2)))
        .limit_per_key(Limit::default().concurrency(1));
    builder.register(Speaker).activity(settings, with_state(Keys::default(), speak))
}

/// Checks the items of one subscription.
fn check_items(items: &[Live<Word>]) -> Checked {
    // The last word of each call that has an attempt, if there was one.
    let mut open = BTreeMap::<u64, Option<Word>>::new();
    for item in items {
        match *item {
            Live::Started { call } => drop(open.insert(call, None)),
            Live::Ended { call } => drop(open.remove(&call)),
            Live::Value { call: Some(call), value: word @ Word(id, place) } => {
                let before = place.checked_sub(1).map(|place| Word(id, place));
                if open.insert(call, Some(word)) != Some(before) {
                    return violated(format!("A: {word:?} is stale or out of order in {items:?}"));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

pub(super) async fn speak_and_listen(swarm: &Swarm, rng: Rng) -> Checked {
    let mut client = Client::new(swarm, rng);
    while client.pause(2).await {
        let (world, numbers, mut items) =
            (swarm.primary(), [client.number(), client.number()], Vec::new());
        let visit = async |node: &Node| -> Result<(), BoxError> {
            let speaker = node.entity::<Speaker>("a")?;
            for number in numbers {
                speaker.speak(number).timeout(ASK_TIMEOUT).await?;
            }
            let output = timeout(VISIT, Subscription::<Word>::to(&speaker)).await??;
            let mut output = std::pin::pin!(output.take_until(sleep(VISIT)));
            while let Some(item) = output.try_next().await? {
                items.push(item);
            }
            Ok(())
        };
        let outcome = world.ask_on(world.any_node(&mut client.rng), visit).await;
        world.log_step(items.len() as u64, || format!("{} live items: {outcome:?}", items.len()));
        check_items(&items)?;
    }
    Ok(())
}

pub(super) async fn check(swarm: &Swarm) -> Checked {
    let is_done = async |node: &Node| -> Result<(), BoxError> {
        let calls = node.entity::<Speaker>("a")?.pending_work().await?.calls;
        if calls.is_empty() { Ok(()) } else { Err(format!("{calls:?} are pending").into()) }
    };
    swarm.retry("the speeches", is_done).await
}
