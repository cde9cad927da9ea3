//! Remote inspection of an entity from any node.
//!
//! Covers reading an entity's history on a node without a current replica, listing its pending
//! work, querying its backlog, and clearing its quarantine. These requests are routed to the
//! entity's node like user commands, under reserved names.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::{
    EntityId, EventRecord, NewEvent, Position, ReplayRange, Request, RequestId, Seq, Term,
    Timestamp,
};
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    Command,
    codec::command::encode_reply,
    entity::{
        error::AskError,
        pending_work::{PendingCall, PendingWork},
    },
    runtime::{
        dispatch,
        history::{Records, skip_earlier_lives},
        node_context::{DynRegistry, NodeContext},
    },
    sharding::router::InboundCommand,
    support::task::{deadline, spawn},
};

/// Requests the next batch of the entity's records, each with its metadata. The reply is empty if
/// there are no more.
#[derive(Command)]
#[command(reply = Vec<(HistoryRecord, BTreeMap<String, String>)>, name = "duractor.history-2")]
struct History {
    from: u64,
}

/// The parts of a record that a history needs. Exchanged between releases, so its fields must not
/// change.
#[derive(Clone, Serialize, Deserialize)]
struct HistoryRecord {
    seq: u64,
    position: u64,
    timestamp: u64,
    request_id: Option<RequestId>,
    event: String,
    version: u16,
    payload: Bytes,
}

/// Requests the entity's pending work, and the calls, which the encoding of [`PendingWork`] omits.
#[derive(Command)]
#[command(reply = (PendingWork, Vec<PendingCall>), name = "duractor.follow-ups-2")]
struct Outstanding {}

/// Requests the source of the [backlog](crate::entity::backlog) to which deliveries to the entity
/// add.
#[derive(Command)]
#[command(reply = Option<EntityId>, name = "duractor.backlog")]
pub(super) struct Backlog {}

/// Clears the entity's quarantine. Replies `false` if it was not quarantined.
#[derive(Command)]
#[command(reply = bool, name = "duractor.release")]
struct Release {}

/// Streams the entity's records, without tags, from the node that runs it. The timeout applies to
/// each batch, so that it does not limit the length of a history.
pub(crate) fn records(
    shared: &Arc<NodeContext>,
    entity: &EntityId,
    from: Seq,
    timeout: Duration,
) -> Records {
    let (shared, entity) = (shared.clone(), entity.clone());
    let next = move |from: Seq| {
        let (shared, entity) = (shared.clone(), entity.clone());
        async move {
            let records = batch(&shared, &entity, from, deadline(timeout)).await;
            let records = records.map_err(|error| error.into_read(shared.map.of(&entity)))?;
            let next = records.last().map(|last| last.seq.next());
            Ok::<_, AskError>(next.map(|next| (records, next)))
        }
    };
    stream::try_unfold(from, next).boxed()
}

/// Fetches one batch of records.
async fn batch(
    shared: &Arc<NodeContext>,
    entity: &EntityId,
    Seq(from): Seq,
    until: Instant,
) -> Result<Vec<EventRecord>, AskError> {
    let restore = |(line, metadata): (HistoryRecord, _)| {
        let mut record = line.record(entity);
        record.event.metadata = metadata;
        record
    };
    let lines = dispatch::ask(shared, entity, &History { from }, (true, until)).await?;
    Ok(lines.into_iter().map(restore).collect())
}

/// Fetches an entity's pending work from the node that runs it.
pub(crate) async fn pending_work(
    shared: &Arc<NodeContext>,
    entity: &EntityId,
    until: Instant,
) -> Result<PendingWork, AskError> {
    let reply = dispatch::ask(shared, entity, &Outstanding {}, (true, until)).await;
    let (work, calls) = reply.map_err(|error| error.into_read(shared.map.of(entity)))?;
    Ok(PendingWork { calls, ..work })
}

/// Clears an entity's quarantine on the node that runs it. Returns `false` if it was not
/// quarantined.
pub(crate) async fn release(
    shared: &Arc<NodeContext>,
    entity: &EntityId,
    until: Instant,
) -> Result<bool, AskError> {
    // Not safe to retry: a second attempt would report that there was no quarantine.
    dispatch::ask(shared, entity, &Release {}, (false, until)).await
}

/// Returns whether `command` names one of the inspection commands.
pub(crate) fn is_known(command: &str) -> bool {
    [History::NAME, Outstanding::NAME, Backlog::NAME, Release::NAME].contains(&command)
}

/// Handles an inspection command for an entity that this node runs.
pub(crate) fn inbound(
    shared: Arc<NodeContext>,
    kind: Arc<dyn DynRegistry>,
    inbound: InboundCommand,
) {
    spawn(Box::pin(async move {
        let InboundCommand { entity, command, version, payload, reply, .. } = inbound;
        let command = (command.as_str(), version, &payload[..]);
        reply.send(execute(&shared, kind, entity, command).await);
    }));
}

async fn execute(
    shared: &NodeContext,
    kind: Arc<dyn DynRegistry>,
    entity: EntityId,
    (command, version, payload): (&str, u16, &[u8]),
) -> Result<Bytes, AskError> {
    let shard = shared.map.of(&entity);
    shared.check_accepts(shard)?;
    let reply = match command {
        History::NAME => {
            let request = History::decode(version, payload).map_err(AskError::Codec)?;
            shared.confirm(shard).await?;
            let from = skip_earlier_lives(shared, &entity, Seq(request.from)).await?;
            let mut pieces = shared.journal.replay(&entity, ReplayRange::from(from));
            let piece = pieces.next().await.transpose().map_err(AskError::Journal)?;
            let records = piece.unwrap_or_default().into_iter();
            let split = |mut record: EventRecord| {
                let metadata = std::mem::take(&mut record.event.metadata);
                (HistoryRecord::of(record), metadata)
            };
            encode_reply::<History>(&records.map(split).collect())
        }
        Outstanding::NAME => {
            Outstanding::decode(version, payload).map_err(AskError::Codec)?;
            let mut work = kind.follow_ups(entity).await?;
            let calls = std::mem::take(&mut work.calls);
            encode_reply::<Outstanding>(&(work, calls))
        }
        Backlog::NAME => {
            Backlog::decode(version, payload).map_err(AskError::Codec)?;
            encode_reply::<Backlog>(&shared.capacity.backlogs.source_of_local(&entity))
        }
        _ => {
            Release::decode(version, payload).map_err(AskError::Codec)?;
            encode_reply::<Release>(&kind.release(&entity))
        }
    };
    reply.map_err(AskError::Codec)
}

impl HistoryRecord {
    fn of(record: EventRecord) -> Self {
        let EventRecord { seq, position, timestamp, request, event, .. } = record;
        Self {
            seq: seq.0,
            position: position.to_u64(),
            timestamp: timestamp.0,
            request_id: request.map(|request| request.id),
            event: event.name.to_string(),
            version: event.schema_version,
            payload: event.payload,
        }
    }

    fn record(self, entity: &EntityId) -> EventRecord {
        let request = self.request_id.map(|id| Request { id, reply: Bytes::new() });
        EventRecord {
            entity: entity.clone(),
            seq: Seq(self.seq),
            position: Position::from_u64(self.position),
            epoch: Term(0),
            timestamp: Timestamp(self.timestamp),
            request,
            event: NewEvent::new(self.event, self.version, self.payload),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        entities::{PendingDelivery, PendingReminder},
        schema::golden_command,
    };

    /// Nodes of different releases exchange these bytes, so they must never change.
    #[test]
    fn wire_format_is_stable() {
        let line = HistoryRecord {
            seq: 7,
            position: 5,
            timestamp: 300,
            request_id: Some(RequestId::new("r").expect("valid")),
            event: "e".into(),
            version: 1,
            payload: Bytes::from_static(b"p"),
        };
        golden_command(&[(&History { from: 300 }, 1, "duractor.history-2:ac02")]);
        let lines = vec![(line, [("k".to_owned(), "v".to_owned())].into())];
        assert_eq!(
            &encode_reply::<History>(&lines).expect("encodes")[..],
            b"\x12duractor.history-2\x01\x01\x07\x05\xac\x02\x01\x01r\x01e\x01\x01p\x01\x01k\x01v"
        );
        let (since, command) = (Timestamp(300), "C".to_owned());
        let to = EntityId::new("order", "1").expect("valid");
        let delivery = PendingDelivery { number: 7, to, command: command.clone(), since };
        let reminder = PendingReminder { name: "n".into(), due: since, command };
        let (deliveries, reminders) = (vec![delivery], vec![reminder]);
        let work = PendingWork { deliveries, reminders, ..PendingWork::default() };
        let call = PendingCall { number: 7, activity: "A".into(), since, failures: 2 };
        let calls = encode_reply::<Outstanding>(&(work, vec![call]));
        let bytes = b"\x15duractor.follow-ups-2\x01\x01\x07\x05order\x011\x01C\xac\x02\x00\x00\x01\x01n\xac\x02\x01C\x01\x07\x01A\xac\x02\x02";
        assert_eq!(&calls.expect("encodes")[..], bytes);
        golden_command(&[(&Backlog {}, 1, "duractor.backlog:")]);
        let source = encode_reply::<Backlog>(&EntityId::new("order", "1").ok()).expect("encodes");
        assert_eq!(&source[..], b"\x10duractor.backlog\x01\x01\x05order\x011");
    }
}
