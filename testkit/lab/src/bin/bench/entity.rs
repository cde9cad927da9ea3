//! The entity used by the benchmarks, and a node that hosts it.

use duractor::{Command, Context, Effect, Event, Handle, Persist};
use futures_util::Stream;

use crate::{
    load::{Events, payload},
    prelude::*,
};

/// The event that `Note` persists.
#[derive(Event)]
pub(crate) struct Noted {
    pub data: Bytes,
}

/// Persists the data `times` times.
#[derive(Clone, Command)]
#[command(reply = u64)]
pub(crate) struct Note {
    pub data: Bytes,
    pub times: u32,
}

/// Replies with the number of persisted events.
#[derive(Command)]
#[command(reply = u64)]
pub(crate) struct Count;

/// An entity that counts its events.
#[derive(Default)]
pub(crate) struct Notes {
    pub settings: EntitySettings,
}

impl Notes {
    /// Returns entities whose mailboxes have space for one command from each caller.
    pub(crate) fn for_callers(callers: usize) -> Self {
        Self { settings: EntitySettings::default().mailbox(callers.max(1024)) }
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct State {
    count: u64,
}

impl EventSourced for Notes {
    const KIND: &'static str = "notes";
    type State = State;
    type Event = Noted;
    type Commands = (Note, Count);

    fn apply(state: &mut State, _: &Noted) {
        state.count += 1;
    }

    fn settings(&self) -> EntitySettings {
        self.settings.clone()
    }
}

impl Handle<Note> for Notes {
    fn handle(&self, _: &State, note: Note, _: &Context) -> Effect<Self, u64> {
        let events = (0..note.times).map(|_| Noted { data: note.data.clone() });
        Self::persist_all(events.collect()).reply(|state| state.count)
    }
}

impl Handle<Count> for Notes {
    fn handle(&self, state: &State, _: Count, _: &Context) -> Effect<Self, u64> {
        Effect::reply(state.count)
    }
}

/// Starts a node in `dir`.
pub(crate) async fn start(dir: &Path, settings: EntitySettings) -> Result<Node> {
    Ok(Node::builder(dir).register(Notes { settings }).start().await?)
}

/// Returns a node's log directory.
pub(crate) fn log_dir(dir: &Path) -> std::path::PathBuf {
    dir.join("log")
}

/// Returns the entity's events, encoded as the node would append them.
pub(crate) fn events(bytes: usize, batch: usize) -> Result<Events> {
    let noted = Noted { data: payload(bytes) };
    let schema = noted.schema();
    Ok(Events { event: NewEvent::new(schema.name, schema.version, noted.encode()?), batch })
}

/// Returns references to entities `0..n`.
pub(crate) fn references(node: &Node, n: usize) -> Result<Arc<[EntityRef<Notes>]>> {
    (0..n).map(|i| Ok(node.entity::<Notes>(&i.to_string())?)).collect()
}

/// Activates entities `0..n`, and returns references to them.
pub(crate) async fn activate(node: &Node, n: usize) -> Result<Arc<[EntityRef<Notes>]>> {
    let entities = references(node, n)?;
    counts(entities.iter().cloned(), 256).map_ok(drop).try_collect::<()>().await?;
    Ok(entities)
}

/// Asks each entity once for its count, `callers` at a time, and checks the replies.
pub(crate) async fn ask_each(
    entities: impl Iterator<Item = EntityRef<Notes>>,
    callers: usize,
    expected: u64,
    on_reply: impl Fn(),
) -> Result {
    let mut counts = counts(entities, callers);
    while let Some(count) = counts.try_next().await? {
        on_reply();
        if count != expected {
            return Err(format!("an entity has {count} events instead of {expected}").into());
        }
    }
    Ok(())
}

/// Returns each entity's count, in the order in which the replies arrive.
fn counts(
    entities: impl Iterator<Item = EntityRef<Notes>>,
    callers: usize,
) -> impl Stream<Item = Result<u64>> + Unpin {
    stream::iter(entities)
        .map(|entity| tokio::spawn(async move { entity.ask(Count).await }))
        .buffer_unordered(callers)
        .map(|joined| Ok(joined??))
}
