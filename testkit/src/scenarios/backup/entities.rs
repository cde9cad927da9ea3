//! The workload's entities besides the purses. Their states list what happened to them, so that two
//! histories can be compared although events are deleted.

use duractor::{DurableState, Replace};

use crate::scenarios::{bank::Purse, prelude::*};

pub(super) const PURSES: usize = 5;
/// The number of diaries. Their kinds are, in turn: one that keeps its events, one that deletes
/// them, and one with durable state.
pub(super) const DIARIES: usize = 9;
/// A further diary, which some seeds erase.
pub(super) const ERASED: usize = 10;
/// Every write to the draft whose number is a multiple of this deletes it.
const DISCARD_EVERY: u64 = 4;
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn register(builder: NodeBuilder, settings: EntitySettings) -> NodeBuilder {
    builder
        .register(Purse { settings: settings.clone() })
        .register::<Kept>(Diary(settings.clone().delete_events(false)))
        .register::<Trimmed>(Diary(settings.clone()))
        .register(Card(settings.clone()))
        .register::<Draft>(Diary(settings))
}

/// An entry in a diary. Each write has its own number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Entry {
    Wrote(u64),
    /// Also delivers `Took` to the diary with the second number.
    Sent(u64, u32),
    Took(u64),
}

#[derive(Event)]
#[event(name = "added")]
pub(super) struct Added {
    entry: Entry,
}

commands! {
    pub(super) struct Add(Entry) -> ();
    pub(super) struct Read -> Vec<Entry>;
}

/// An event-sourced kind, given by its index in [`KINDS`].
pub(super) struct Diary<const KIND: usize>(EntitySettings);

const KINDS: [&str; 3] = ["kept", "trimmed", "draft"];
type Kept = Diary<0>;
type Trimmed = Diary<1>;
/// An entity that deletes itself every few writes, and is then used again.
type Draft = Diary<2>;

impl<const KIND: usize> EventSourced for Diary<KIND> {
    const KIND: &'static str = KINDS[KIND];
    type State = Vec<Entry>;
    type Event = Added;
    type Commands = (Add, Read);

    fn apply(entries: &mut Vec<Entry>, event: &Added) {
        entries.push(event.entry);
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

impl<const KIND: usize> Handle<Add> for Diary<KIND> {
    fn handle(&self, entries: &Vec<Entry>, Add(entry): Add, _: &Context) -> Effect<Self, ()> {
        let effect = Self::persist(Added { entry });
        if KINDS[KIND] == "draft" && entries.len() as u64 + 1 == DISCARD_EVERY {
            return effect.delete().no_reply();
        }
        let Entry::Sent(write, to) = entry else { return effect.no_reply() };
        let (key, took) = (to.to_string(), Add(Entry::Took(write)));
        match to % 3 {
            0 => effect.deliver::<Kept, Add>(key, took).into(),
            1 => effect.deliver::<Trimmed, Add>(key, took).into(),
            _ => effect.deliver::<Card, Add>(key, took).into(),
        }
    }
}

impl<const KIND: usize> Handle<Read> for Diary<KIND> {
    fn handle(&self, entries: &Vec<Entry>, _: Read, _: &Context) -> Effect<Self, Vec<Entry>> {
        Effect::reply(entries.clone())
    }
}

/// A diary with durable state. It sends nothing.
struct Card(EntitySettings);

impl DurableState for Card {
    const KIND: &'static str = "card";
    type State = Vec<Entry>;
    type Commands = (Add, Read);

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

handler!(Card, Add, |entries, Add(entry), _| {
    Self::replace([&entries[..], &[entry]].concat()).no_reply()
});

handler!(Card, Read, |entries, _, _| Effect::reply(entries.clone()));

/// Returns the draft's state after its writes from 1 to `last`.
pub(super) fn draft_after(last: u64) -> Vec<Entry> {
    (last - last % DISCARD_EVERY + 1..=last).map(Entry::Wrote).collect()
}

pub(super) async fn write_draft(node: &Node, number: u64) -> Result<(), AskError> {
    let draft = node.entity::<Draft>("draft")?;
    let id = RequestId::new(&number.to_string()).expect("a number is a valid id");
    draft.ask(Add(Entry::Wrote(number))).request_id(id).timeout(ASK_TIMEOUT).await
}

pub(super) async fn read_draft(node: &Node) -> Result<Vec<Entry>, AskError> {
    node.entity::<Draft>("draft")?.ask(Read).timeout(ASK_TIMEOUT).await
}

macro_rules! ask_diary {
    ($node:ident, $diary:ident, $command:expr) => {{
        let key = $diary.to_string();
        match $diary % 3 {
            0 => $node.entity::<Kept>(&key)?.ask($command).timeout(ASK_TIMEOUT).await,
            1 => $node.entity::<Trimmed>(&key)?.ask($command).timeout(ASK_TIMEOUT).await,
            _ => $node.entity::<Card>(&key)?.ask($command).timeout(ASK_TIMEOUT).await,
        }
    }};
}

pub(super) fn can_send(diary: usize) -> bool {
    diary % 3 != 2
}

pub(super) async fn add(node: &Node, diary: usize, entry: Entry) -> Result<(), AskError> {
    ask_diary!(node, diary, Add(entry))
}

pub(super) async fn read(node: &Node, diary: usize) -> Result<Vec<Entry>, AskError> {
    ask_diary!(node, diary, Read)
}

pub(super) async fn erase(node: &Node) -> Result<(), String> {
    let diary = node.entity::<Trimmed>(&ERASED.to_string()).map_err(|it| it.to_string())?;
    let erased = node.erase(diary.id()).await;
    if let Err(duractor::erasure::EraseError::NotFound { .. }) = erased {
        // Every write to the diary has failed. This one lets a later attempt succeed.
        let _ = add(node, ERASED, Entry::Wrote(0)).await;
    }
    erased.map(drop).map_err(|error| error.to_string())
}

/// Writes to an entity that no check reads.
pub(super) async fn touch(node: &Node) -> Result<(), AskError> {
    add(node, DIARIES, Entry::Wrote(0)).await
}
