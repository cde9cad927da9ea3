//! Wire messages of the transaction protocol.
//!
//! These framework commands are routed to entities like user commands, under reserved names.

use bytes::Bytes;
use duractor_journal::{EntityId, RequestId};
use serde::{Deserialize, Serialize};

use crate::Command;

/// One command of a transaction and its target entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) entity: EntityId,
    pub(crate) command: String,
    pub(crate) version: u16,
    pub(crate) payload: Bytes,
}

/// Identifier of a transaction attempt. A retry of an aborted attempt gets a new one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TxId {
    pub(crate) id: String,
    pub(crate) attempt: u64,
}

impl TxId {
    /// The character that ends the coordinator's key in the id of a transaction that has no request
    /// id. No key can contain it.
    pub(crate) const SEPARATOR: char = '\t';

    /// Returns the id under which the participants remember the transaction, if it has one.
    pub(crate) fn request_id(&self) -> Option<RequestId> {
        RequestId::new(&self.id).ok().filter(|_| !self.id.contains(Self::SEPARATOR))
    }
}

/// Atomically executes commands whose entities are all on one shard. Sent to the first entity.
#[derive(Debug, Clone, Command)]
#[command(reply = Together, name = "duractor.together")]
pub(crate) struct DoTogether {
    pub(crate) parts: Vec<Part>,
    pub(crate) request_id: Option<String>,
}

/// Reply to [`DoTogether`]. Add new variants at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Together {
    /// All commands were executed. Holds the reply of each.
    Done(Vec<Bytes>),
    /// No command was executed, because of the command at index `part`.
    Stopped { part: u32, reason: Stopped },
    /// No command was executed, because the one at index `part` failed on `node`. The error is an
    /// encoded `Rejection`.
    Failed { part: u32, node: u64, rejection: Bytes },
}

/// Reason why one command of a transaction cannot be executed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stopped {
    /// The entity vetoed the transaction with this reply.
    Vetoed(Bytes),
    /// The entity is locked by another transaction.
    Conflict,
    /// The command failed before anything was written.
    Failed(String),
    /// An earlier attempt of the same request has locked the entity and may still commit.
    UnderWay,
}

/// Phase one of two-phase commit: the entity evaluates the command, persists the result as
/// prepared, and waits for the decision.
#[derive(Debug, Clone, Command)]
#[command(reply = Promise, name = "duractor.prepare")]
pub(crate) struct Prepare {
    pub(crate) tx: TxId,
    pub(crate) command: String,
    pub(crate) version: u16,
    pub(crate) payload: Bytes,
    /// How long to wait for the decision before querying the coordinator.
    pub(crate) patience_ms: u64,
}

/// Reply to [`Prepare`]. Add new variants at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Promise {
    /// The preparation is persisted under the entity's `number`, and `reply` is the command's
    /// reply.
    Prepared { number: u64, reply: Bytes },
    /// The command was not prepared and took no lock.
    Stopped(Stopped),
}

/// Phase two of two-phase commit: delivers the decision. If `number` is set, it applies only to
/// that preparation.
#[derive(Debug, Clone, Command)]
#[command(reply = (), name = "duractor.decide")]
pub(crate) struct Decide {
    pub(crate) tx: TxId,
    pub(crate) number: Option<u64>,
    pub(crate) commit: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{codec::command::encode_reply, schema::golden_command};

    /// Nodes of different releases exchange these bytes, so they must never change.
    #[test]
    fn command_encoding_is_stable() {
        let tx = TxId { id: "t".into(), attempt: 300 };
        let payload = Bytes::from_static(b"p");
        let entity = EntityId::new("k", "1").unwrap();
        let (command, version) = ("C".to_owned(), 2);
        let part = Part { entity, command: command.clone(), version, payload: payload.clone() };
        let together = DoTogether { parts: vec![part], request_id: Some("r".into()) };
        golden_command(&[(&together, 1, "duractor.together:01016b01310143020170010172")]);
        let prepare = Prepare { tx: tx.clone(), command, version, payload, patience_ms: 5 };
        golden_command(&[(&prepare, 1, "duractor.prepare:01430501700174ac0202")]);
        let decide = Decide { tx, number: Some(7), commit: true };
        golden_command(&[(&decide, 1, "duractor.decide:0101070174ac02")]);
    }

    #[test]
    fn reply_encoding_is_stable() {
        let bytes = || Bytes::from_static(b"r");
        let prepared = encode_reply::<Prepare>(&Promise::Prepared { number: 7, reply: bytes() });
        assert_eq!(&prepared.unwrap()[..], b"\x10duractor.prepare\x01\x00\x07\x01r");
        let vetoed = encode_reply::<Prepare>(&Promise::Stopped(Stopped::Vetoed(bytes())));
        assert_eq!(&vetoed.unwrap()[..], b"\x10duractor.prepare\x01\x01\x00\x01r");
        let done = encode_reply::<DoTogether>(&Together::Done(vec![bytes()]));
        assert_eq!(&done.unwrap()[..], b"\x11duractor.together\x01\x00\x01\x01r");
        let reason = Stopped::Conflict;
        let stopped = encode_reply::<DoTogether>(&Together::Stopped { part: 2, reason });
        assert_eq!(&stopped.unwrap()[..], b"\x11duractor.together\x01\x01\x02\x01");
        let failed = Together::Failed { part: 2, node: 3, rejection: bytes() };
        let failed = encode_reply::<DoTogether>(&failed);
        assert_eq!(&failed.unwrap()[..], b"\x11duractor.together\x01\x02\x02\x03\x01r");
    }
}
