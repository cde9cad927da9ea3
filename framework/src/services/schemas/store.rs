//! The stream of recorded shapes in the journal, and the requests that reach it from other nodes.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::{
    AppendBatch, EntityId, Env, InvalidId, Journal, JournalError, Limits, NewEvent, ReplayRange,
    Seq, ShardId, Term,
};
use futures_util::StreamExt;

use crate::{
    Command, Event,
    cluster::{controller::mirror::SystemStreams, model::mirror::SCHEMAS_KIND},
    codec::{
        catalog::{Catalog, Entry},
        command::encode_reply,
        json::Json,
    },
    entity::error::AskError,
    runtime::{node_context::NodeContext, wakeups::entity_in},
    sharding::router::InboundCommand,
    support::task::spawn,
};

pub(crate) const KIND: &str = SCHEMAS_KIND;
pub(super) const SHARD: ShardId = ShardId(0);

/// The only event of the stream.
#[derive(Event)]
#[event(name = "duractor.shape")]
pub(super) struct Recorded {
    entry: Json<Entry>,
}

/// Asks any node for the encoded [`Recorded`] events in its replica.
#[derive(Command)]
#[command(reply = Vec<Bytes>, name = "duractor.schemas.read")]
pub(crate) struct Read {}

/// Asks the owner of shard 0 to append encoded [`Recorded`] events, if the stream has `after` events.
#[derive(Command)]
#[command(reply = (), name = "duractor.schemas.append")]
pub(super) struct Append {
    after: u64,
    events: Vec<Bytes>,
}

/// Returns the id of the stream.
pub(crate) fn entity(shards: u16) -> Result<EntityId, InvalidId> {
    entity_in(KIND, "", SHARD, &shards.into())
}

/// Reads the encoded events from this node's replica or mirror.
pub(crate) async fn read(from: SystemStreams<'_>) -> Result<Vec<Bytes>, AskError> {
    let mut chunks = from.replay(&entity(from.journal.shard_map().initial())?, ReplayRange::ALL);
    let mut events = Vec::new();
    while let Some(chunk) = chunks.next().await {
        events.extend(chunk.map_err(AskError::Journal)?.into_iter().map(|it| it.event.payload));
    }
    Ok(events)
}

/// Decodes the events. One that a later release wrote in a format of its own is left out.
pub(super) fn catalog(events: &[Bytes]) -> Catalog {
    let schema = Recorded::schemas()[0];
    let decode = |payload: &Bytes| {
        Recorded::decode(schema.name, schema.version, payload)
            .inspect_err(|error| tracing::warn!(%error, "ignoring a recorded shape"))
            .unwrap_or_default()
    };
    events.iter().flat_map(decode).map(|recorded| recorded.entry.0).collect()
}

impl Append {
    /// Creates a request for as many of the entries as fit in one batch, and at least one.
    pub(super) fn first_of(
        entries: &[Entry],
        after: usize,
        limits: Limits,
    ) -> Result<Self, AskError> {
        let mut events = Vec::new();
        let mut bytes = 0;
        for entry in entries.iter().take(limits.max_batch_events) {
            let event =
                Recorded { entry: Json(entry.clone()) }.encode().map_err(AskError::Codec)?;
            bytes += event.len();
            // The other half is left for the batch's overhead.
            if !events.is_empty() && bytes > limits.max_batch_bytes / 2 {
                break;
            }
            events.push(event);
        }
        Ok(Self { after: after as u64, events })
    }

    pub(super) fn len(&self) -> usize {
        self.events.len()
    }

    /// Appends the events, which succeeds only on the leader of shard 0.
    ///
    /// The stream has no owner, so this uses whichever epoch is current and relies on the expected
    /// sequence number for concurrency control.
    pub(super) async fn execute(&self, journal: &dyn Journal, env: &Env) -> Result<(), AskError> {
        let schema = Recorded::schemas()[0];
        let event = |payload: &Bytes| NewEvent::new(schema.name, schema.version, payload.clone());
        let mut batch = AppendBatch {
            entity: entity(journal.shard_map().initial())?,
            epoch: Term(0),
            expected_seq: Seq(self.after),
            timestamp: env.clock.now(),
            request: None,
            events: self.events.iter().map(event).collect(),
        };
        let mut appended = journal.append(batch.clone()).await;
        if let Err(JournalError::StaleEpoch { current, .. }) = appended {
            batch.epoch = current;
            appended = journal.append(batch).await;
        }
        appended.map(drop).map_err(AskError::journal)
    }
}

/// Handles a request from this node, another node or a client.
pub(crate) fn inbound(shared: Arc<NodeContext>, inbound: InboundCommand) {
    spawn(Box::pin(async move {
        let InboundCommand { command, version, payload, reply, .. } = inbound;
        reply.send(execute(&shared, command, version, &payload).await);
    }));
}

async fn execute(
    shared: &NodeContext,
    command: String,
    version: u16,
    payload: &[u8],
) -> Result<Bytes, AskError> {
    shared.status.check_open()?;
    let journal = &*shared.journal;
    if command != Read::NAME || !journal.has_replica(SHARD) {
        shared.check_accepts(SHARD)?;
    }
    let reply = match command.as_str() {
        Read::NAME => encode_reply::<Read>(&read(shared.system_streams()).await?),
        Append::NAME => {
            let append = Append::decode(version, payload).map_err(AskError::Codec)?;
            encode_reply::<Append>(&append.execute(journal, &shared.env).await?)
        }
        _ => return Err(AskError::UnknownCommand { kind: KIND.to_owned(), command }),
    };
    reply.map_err(AskError::Codec)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        codec::{
            Shape,
            catalog::{Key, Subject},
        },
        schema::golden_command,
    };

    #[test]
    fn encodings_are_stable() {
        #[derive(serde::Deserialize)]
        #[expect(dead_code, reason = "only its shape is used")]
        enum Line {
            Gift,
            #[serde(alias = "Old")]
            Item {
                parts: Vec<(u8, Option<Line>)>,
            },
        }

        let key = Key { kind: "order".into(), subject: Subject::State { version: 2 } };
        let entry =
            Entry { key, generation: Some(7), shape: Shape::of::<Line>(), is_upcast: false };
        let json = concat!(
            r#"{"kind":"order","subject":{"state":{"version":2}},"generation":7,"shape":{"root":"#,
            r#"{"ref":0},"types":[{"name":"Line","type":{"enum":[{"name":"Gift","type":"empty"},"#,
            r#"{"name":"Item","aliases":["Old"],"type":{"struct":[{"name":"parts","type":"#,
            r#"{"seq":{"tuple":["u8",{"option":{"ref":0}}]}}}]}}]}}]}}"#,
        );
        let stored = Bytes::from(postcard::to_stdvec(json).unwrap());
        let append = Append::first_of(std::slice::from_ref(&entry), 0, Limits::default()).unwrap();
        assert_eq!(append.events, std::slice::from_ref(&stored));
        assert!(catalog(&[stored]).entries().eq([&entry]));

        let append = Append { after: 3, events: vec![Bytes::from_static(b"a")] };
        golden_command(&[(&append, 1, "duractor.schemas.append:03010161")]);
        assert_eq!(Read::NAME, "duractor.schemas.read");
        assert_eq!(entity(12).unwrap().shard(12), SHARD);
    }
}
