//! The multi-site entities.

use duractor::{
    DurableState, Replace,
    site::{Counter, EventOrigin, OrSet, Register},
    store::Storable,
};

use crate::scenarios::{everything::entities::ASK_TIMEOUT, prelude::*};

/// The keys of each multi-site kind.
const KEYS: [&str; 3] = ["x", "y", "z"];

/// Registers the kinds. An operator may have turned the boards into ordinary entities by mistake.
pub(crate) fn register(builder: NodeBuilder, is_multi_site: bool) -> NodeBuilder {
    builder.register(Board { is_multi_site }).register(Sign).store::<Note>()
}

fn settings() -> EntitySettings {
    EntitySettings::default().multi_site(true).snapshot_every(5).ask_timeout(ASK_TIMEOUT)
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BoardState {
    pub(crate) writes: BTreeSet<u64>,
    /// Differs from the number of writes if one is applied twice.
    pub(crate) count: Counter,
    tags: OrSet<u64>,
    last: Register<u64>,
}

#[derive(Event)]
#[event(name = "marked")]
struct Marked {
    write: u64,
}

commands! {
    struct Mark(u64) -> ();
    struct ReadBoard -> BoardState;
    struct ReadSign -> u64;
}

struct Board {
    is_multi_site: bool,
}

impl EventSourced for Board {
    const KIND: &'static str = "board";
    type State = BoardState;
    type Event = Marked;
    type Commands = (Mark, ReadBoard);

    fn apply(board: &mut BoardState, event: &Marked) {
        Self::apply_from(board, event, &EventOrigin::default());
    }

    fn apply_from(board: &mut BoardState, &Marked { write }: &Marked, origin: &EventOrigin) {
        duractor::sometimes!(origin.is_concurrent(), "concurrent_events");
        board.writes.insert(write);
        board.count.add(1, origin);
        board.tags.insert(write % 5, origin);
        board.tags.remove(&(write % 7), origin);
        board.last.set(write, origin);
    }

    fn settings(&self) -> EntitySettings {
        settings().multi_site(self.is_multi_site)
    }
}

handler!(Board, Mark, |_, Mark(write), _| Self::persist(Marked { write }).no_reply());

handler!(Board, ReadBoard, |board, _, _| Effect::reply(board.clone()));

struct Sign;

impl DurableState for Sign {
    const KIND: &'static str = "sign";
    type State = u64;
    type Commands = (Mark, ReadSign);

    fn settings(&self) -> EntitySettings {
        settings().keep_snapshots(1)
    }
}

handler!(Sign, Mark, |_, Mark(write), _| {
    if write % 4 == 0 { Effect::reply(()).delete() } else { Self::replace(write).no_reply() }
});

handler!(Sign, ReadSign, |sign, _, _| Effect::reply(*sign));

#[derive(Clone, Serialize, Deserialize)]
struct Note(u64);

impl Storable for Note {
    const KIND: &'static str = "note";

    fn settings() -> EntitySettings {
        settings()
    }
}

/// Writes to one entity of each multi-site kind.
pub(crate) async fn write(node: &Node, write: u64) -> Result<(), BoxError> {
    let (key, notes) = (KEYS[write as usize % KEYS.len()], node.store::<Note>()?);
    node.entity::<Board>(key)?.ask(Mark(write)).await?;
    node.entity::<Sign>(key)?.ask(Mark(write)).await?;
    Ok(match write % 4 {
        1 => notes.delete(key).await.map(drop),
        _ => notes.save(key, Note(write)).await.map(drop),
    }?)
}

/// Returns the board, the sign and the note of each key.
pub(crate) async fn read(node: &Node) -> Result<Vec<(BoardState, u64, Option<u64>)>, BoxError> {
    let mut all = Vec::new();
    for key in KEYS {
        let board = node.entity::<Board>(key)?.ask(ReadBoard).await?;
        let sign = node.entity::<Sign>(key)?.ask(ReadSign).await?;
        all.push((board, sign, node.store::<Note>()?.get(key).await?.map(|it| it.value.0)));
    }
    Ok(all)
}
