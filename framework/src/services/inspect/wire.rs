//! The command that carries an inspection to a shard's owner.
//!
//! Its name is reserved, so clients cannot send it. A release that does not know it rejects it
//! without effect.

use std::collections::BTreeMap;

use bytes::Bytes;
use duractor_journal::{EntityId, RequestId, Seq, Tenant, Timestamp};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    cursor::Cursor,
    model::{CallChange, EventRange},
};
use crate::{
    Command,
    codec::{catalog::Entry, json::Json},
    entity::error::AskError,
    runtime::failing_work::WorkName,
};

/// A query about one shard. It is addressed to the shard's wakeup index, the only entity known to
/// be in every shard.
#[derive(Command)]
#[command(reply = Reply, name = "duractor.inspect")]
pub(crate) struct InspectShard {
    pub(super) query: Json<Query>,
}

/// The queries, each with the type of its JSON reply.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Query {
    /// `EntityInfo`.
    Entity { entity: EntityId },
    /// [`StoredState`], with its image as the only attachment.
    State { entity: EntityId },
    /// [`StoredEvents`], with one attachment per event if `contents` is set.
    Events { entity: EntityId, range: EventRange, limit: usize, contents: bool },
    /// The first `Quarantine`s, and the number of all in the shard.
    Quarantined { after: Option<EntityId>, limit: usize },
    /// `Scanned<Abandoned>`.
    Abandoned { from: Cursor, limit: usize },
    /// Pairs of a delivery number and its `Retry`.
    Retry { entity: EntityId, number: Option<u64>, force: bool },
    /// `Scanned<(EntityId, Holding)>`.
    Locks { from: Cursor, limit: usize },
    /// `SingletonInfo`s.
    Singletons,
    /// `ScheduleInfo`s.
    Schedules,
    /// `TransactionInfo`s, each with one participant.
    Prepared,
    /// Whether the entity existed.
    Delete { entity: EntityId },
    /// [`TenantCounts`].
    Tenants { after: Option<EntityId> },
    /// `Scanned<CallInfo>`.
    Calls { from: Cursor, limit: usize },
    /// Whether the call is pending.
    ChangeCall { entity: EntityId, number: u64, change: CallChange },
    /// The oldest `FailingWork`, and the number of all in the shard.
    Failing { limit: usize },
    /// `Ending`.
    EndWork { entity: EntityId, work: WorkName, reason: String },
    /// The number of discarded deliveries.
    Discard { entity: EntityId, number: Option<u64> },
    /// `Scanned<RollbackObstacle>`.
    Rollback { from: Cursor, limit: usize, release: Vec<Entry> },
}

/// The number of each tenant's entities in a part of a shard.
#[derive(Serialize, Deserialize)]
pub(super) struct TenantCounts {
    pub(super) counts: BTreeMap<Tenant, u64>,
    /// The entity after which to continue, unless the shard has no more.
    pub(super) next: Option<EntityId>,
}

/// The reply to a query. Exchanged between releases, so its fields must not change.
#[derive(Serialize, Deserialize)]
pub(crate) struct Reply {
    json: String,
    /// Stored bytes, which JSON would inflate.
    pub(super) attachments: Vec<Bytes>,
}

/// An encoded state. It has no attachment if there is nothing to show.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredState {
    pub(super) revision: Seq,
    pub(super) version: u16,
    pub(super) error: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredEvents {
    pub(super) revision: Seq,
    pub(super) deleted_to: Seq,
    pub(super) events: Vec<EventHeader>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct EventHeader {
    pub(super) seq: Seq,
    pub(super) timestamp: Timestamp,
    pub(super) name: String,
    pub(super) version: u16,
    pub(super) request_id: Option<RequestId>,
    pub(super) payload_bytes: u64,
    pub(super) metadata: BTreeMap<String, String>,
}

impl Reply {
    pub(super) fn of(value: &impl Serialize) -> Result<Self, AskError> {
        let json = serde_json::to_string(value);
        let json = json.map_err(|error| AskError::unencodable(InspectShard::NAME, error))?;
        Ok(Self { json, attachments: Vec::new() })
    }

    pub(super) fn attach(self, attachments: Vec<Bytes>) -> Self {
        Self { attachments, ..self }
    }

    pub(super) fn parse<T: DeserializeOwned>(&self) -> Result<T, AskError> {
        serde_json::from_str(&self.json).map_err(AskError::malformed::<InspectShard>)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        codec::command::encode_reply,
        entity::system_state::is_reserved,
        runtime::service::{Declarations, Service},
        services::inspect::InspectService,
    };

    /// Nodes of different releases exchange these bytes, so they must never change.
    #[test]
    fn wire_format_is_stable() {
        let command = InspectShard { query: Json(Query::Prepared) };
        assert_eq!(&command.encode().unwrap()[..], b"\x0a\"prepared\"");
        let reply = Reply::of(&7).unwrap().attach(vec![Bytes::from_static(b"p")]);
        let bytes = b"\x10duractor.inspect\x01\x017\x01\x01p";
        assert_eq!(&encode_reply::<InspectShard>(&reply).unwrap()[..], bytes);
        let (entity, from) = (|| EntityId::new("k", "1").unwrap(), || "2.3/k/1".parse().unwrap());
        let range = EventRange::Before(Seq(4));
        let queries = [
            Query::Entity { entity: entity() },
            Query::State { entity: entity() },
            Query::Events { entity: entity(), range, limit: 5, contents: true },
            Query::Quarantined { after: None, limit: 5 },
            Query::Abandoned { from: from(), limit: 5 },
            Query::Retry { entity: entity(), number: Some(6), force: false },
            Query::Locks { from: Cursor::default(), limit: 5 },
            Query::Singletons,
            Query::Schedules,
        ];
        let json = concat!(
            r#"[{"entity":{"entity":["k","1"]}},{"state":{"entity":["k","1"]}},"#,
            r#"{"events":{"entity":["k","1"],"range":{"Before":4},"limit":5,"contents":true}},"#,
            r#"{"quarantined":{"after":null,"limit":5}},"#,
            r#"{"abandoned":{"from":{"shard":2,"entity":["k","1"],"item":3},"limit":5}},"#,
            r#"{"retry":{"entity":["k","1"],"number":6,"force":false}},"#,
            r#"{"locks":{"from":{"shard":0,"entity":null,"item":null},"limit":5}},"#,
            r#""singletons","schedules"]"#,
        );
        assert_eq!(serde_json::to_string(&queries).unwrap(), json);
        let delete = serde_json::to_string(&Query::Delete { entity: entity() });
        assert_eq!(delete.unwrap(), r#"{"delete":{"entity":["k","1"]}}"#);
    }

    #[test]
    fn command_is_not_among_those_that_clients_may_send() {
        let name = InspectShard::NAME;
        let mut declared = Declarations::default();
        InspectService.declare(&mut declared);
        assert!(is_reserved(name) && !declared.client_commands.allows("order", name));
    }
}
