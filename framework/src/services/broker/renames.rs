//! Recognizing a source that is new only by its name, and would execute every record again.
//!
//! A topic may have several sources, so a new one counts as renamed only if another has read the
//! same records and is no longer registered. It then begins at that one's position, but stopped,
//! because only the operator knows whether it does the same work.

use std::collections::BTreeSet;

use duractor_journal::EntityId;

use super::{
    client::{BrokerError, in_time},
    metrics::LocalSources,
    position::compare,
    progress::{Attached, Carry, Partition},
    source::Source,
};
use crate::{
    Command, Event,
    entity::{
        context::Context,
        effect::{Effect, Handle, Persist},
        erased_effect::BoxError,
        event_sourced::EventSourced,
        system_state::inbox::{SOURCE_KIND, SOURCE_NAMES_KIND},
    },
};

/// The entity that stores the names of all sources that have ever run.
pub(super) struct SourceNames;

#[derive(Debug, Clone, PartialEq, Eq, Event)]
#[event(name = "added")]
pub(super) struct Added(String);

/// Adds a name, and replies with all of them.
#[derive(Debug, Clone, Command)]
#[command(reply = BTreeSet<String>, name = "add")]
pub(super) struct Add(String);

impl EventSourced for SourceNames {
    const KIND: &'static str = SOURCE_NAMES_KIND;
    type State = BTreeSet<String>;
    type Event = Added;
    type Commands = (Add,);

    fn apply(names: &mut BTreeSet<String>, Added(name): &Added) {
        names.insert(name.clone());
    }
}

impl Handle<Add> for SourceNames {
    fn handle(
        &self,
        names: &BTreeSet<String>,
        Add(name): Add,
        _: &Context,
    ) -> Effect<Self, BTreeSet<String>> {
        match names.contains(&name) {
            true => Effect::reply(names.clone()),
            false => Self::persist(Added(name)).reply(Clone::clone),
        }
    }
}

/// Stores a source's name, and returns those of the sources that this node does not have.
pub(super) async fn enlist(node: &Attached) -> Result<BTreeSet<String>, BoxError> {
    let all = EntityId::new(SourceNames::KIND, "all")?;
    let mut names = node.ask_at(&all, &Add(node.source.name.clone())).await?;
    for (source, _) in &node.shared.state::<LocalSources>().all {
        names.remove(&source.name);
    }
    Ok(names)
}

/// Returns the partitions with which a new source begins, if it replaces one of the `former` ones.
/// Its topic has `count` partitions.
pub(super) async fn inherited(
    node: &Attached,
    former: &BTreeSet<String>,
    count: u32,
) -> Result<Vec<(u32, Partition)>, BoxError> {
    let (mut furthest, mut inherited) = (None, Vec::new());
    for old in former {
        let view = node.ask_at(&EntityId::new(SOURCE_KIND, old)?, &Carry(None, None)).await?;
        let partitions = view.partitions.into_iter().filter(|it| it.0 < count);
        let partitions: Vec<_> = partitions.map(|(at, (it, _))| (at, it)).collect();
        let read = Some(partitions.iter().map(|it| it.1.checkpoint.cursor.next).sum::<u64>());
        if read <= furthest || !has_records_of(&node.source, &partitions).await? {
            continue;
        }
        (furthest, inherited) = (read, partitions);
        let new = &node.source.name;
        for (_, partition) in &mut inherited {
            // It keeps the sender, so entities ignore the records that the old one has sent since.
            (partition.retry_sender, partition.revision) = (node.shared.env.entropy.next_u64(), 0);
            (partition.checkpoint.is_stopped, partition.checkpoint.stuck) = (true, None);
            partition.checkpoint.error = Some(format!(
                "the source {old:?}, which is no longer registered, has already executed these \
                 records; to continue where it stopped, run `duractor sources resume {new}`, and to \
                 execute them again, run `duractor sources seek {new} --to earliest --replay`"
            ));
        }
    }
    Ok(inherited)
}

/// Returns whether a source's topic has the last record that any of these partitions has read.
async fn has_records_of(
    source: &Source,
    partitions: &[(u32, Partition)],
) -> Result<bool, BrokerError> {
    for (at, partition) in partitions {
        let bounds = in_time(source.broker.bounds(&source.topic, *at)).await?;
        if compare(source, *at, partition.checkpoint.cursor, bounds).await? == Some(true) {
            return Ok(true);
        }
    }
    Ok(false)
}
