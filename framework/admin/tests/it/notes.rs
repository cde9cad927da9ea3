//! A test entity, and settings and operations for its node. The tests of `duractor-cli` include
//! this file too.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use duractor::{EntityId, prelude::*, storage::JournalError};
use duractor_journal::{AppendBatch, NewEvent, Term};
use serde_json::Value;

/// A limit on waiting, so that a broken test fails instead of hanging.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The timing of a cluster that settles quickly, and in which a busy machine causes no elections.
pub(crate) const TIMING: &[(&str, &str)] = &[
    ("timing.settle_ms", "200"),
    ("timing.heartbeat_ms", "100"),
    ("timing.election_min_ms", "600"),
    ("timing.election_max_ms", "1200"),
    ("timing.peer_timeout_ms", "2000"),
];

/// Returns whether a status is healthy, or degraded only because this machine's disk is almost full.
pub(crate) fn is_healthy(status: &Value) -> bool {
    let problems = status["problems"].as_array().unwrap();
    status["health"] == if problems.is_empty() { "healthy" } else { "degraded" }
        && problems.iter().all(|it| it.to_string().contains("the disk is almost full"))
}

#[derive(Event)]
pub(crate) struct Noted {
    pub(crate) text: String,
}

#[derive(Command)]
#[command(reply = usize)]
pub(crate) struct Note(pub(crate) String);

/// An entity that keeps a list of texts.
pub(crate) struct Notes;

impl EventSourced for Notes {
    const KIND: &'static str = "notes";
    type State = Vec<String>;
    type Event = Noted;
    type Commands = (Note,);

    fn apply(notes: &mut Vec<String>, event: &Noted) {
        notes.push(event.text.clone());
    }
}

impl Handle<Note> for Notes {
    fn handle(&self, _: &Vec<String>, Note(text): Note, _: &Context) -> Effect<Self, usize> {
        Self::persist(Noted { text }).reply(Vec::len)
    }
}

/// Adds a note, and returns how many the entity has.
pub(crate) async fn note(node: &Node, key: &str, text: &str) -> usize {
    let notes = node.entity::<Notes>(key).unwrap();
    notes.ask(Note(text.to_owned())).with_generated_request_id().timeout(PATIENCE).await.unwrap()
}

/// Appends events to an entity that is not in memory. `node` must own its shard.
pub(crate) async fn append(node: &Node, (kind, key): (&str, &str), events: Vec<NewEvent>) {
    let (journal, entity) = (node.journal(), EntityId::new(kind, key).unwrap());
    let expected_seq = journal.head(&entity).await.unwrap().last_seq;
    let (epoch, timestamp) = (Term(0), node.env().clock.now());
    let mut batch = AppendBatch { entity, epoch, expected_seq, timestamp, request: None, events };
    match journal.append(batch.clone()).await {
        Err(JournalError::StaleEpoch { current, .. }) => batch.epoch = current,
        other => panic!("the shard is not claimed: {other:?}"),
    }
    journal.append(batch).await.unwrap();
}

/// Stores an event that cannot be decoded, and has the node quarantine its entity.
pub(crate) async fn quarantine(node: &Node, key: &str, event: NewEvent) {
    append(node, ("notes", key), vec![event]).await;
    let asked = node.entity::<Notes>(key).unwrap().ask(Note(String::new())).await;
    assert!(matches!(asked, Err(AskError::Quarantined { .. })), "{asked:?}");
}

/// Returns the files below a directory that contain a text.
pub(crate) fn files_with(path: &Path, text: &str) -> Vec<PathBuf> {
    if path.is_dir() {
        let entries = path.read_dir().unwrap();
        return entries.flat_map(|it| files_with(&it.unwrap().path(), text)).collect();
    }
    let contents = std::fs::read(path).unwrap_or_default();
    Vec::from_iter(String::from_utf8_lossy(&contents).contains(text).then(|| path.to_owned()))
}
