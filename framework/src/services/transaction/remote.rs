//! The transactions of clients.
//!
//! Entities trust the steps of the protocol, so a client never sends them. It sends the whole
//! transaction to the owner of its first entity, which checks the commands and drives it.

use std::{marker::PhantomData, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::{CommitStatus, EntityId, Member, RequestId};
use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{ReplyKey, TIMEOUT, Transaction, TransactionError, TransactionReplies, Veto};
use crate::{
    Command,
    codec::{
        command::{decode_reply, encode_reply},
        declare::CommandLayout,
    },
    entity::{
        command_set::check_known,
        effect::Handle,
        erased_effect::Options,
        error::AskError,
        metadata::Metadata,
        system_state::{Call, is_reserved},
        txn::Part,
    },
    net::framing::Rejection,
    runtime::node_context::NodeContext,
    sharding::router::{InboundCommand, Outgoing, Route, Router},
    support::task::{deadline, spawn},
};

/// How long after the transaction's timeout a client still waits for the outcome.
const GRACE: Duration = Duration::from_secs(1);

/// A transaction that is independent of any node.
pub(crate) struct Plan {
    pub(crate) parts: Vec<Part>,
    /// The kind and the command of each part, which a client compares with the recorded shapes.
    pub(crate) layouts: Vec<(&'static str, CommandLayout)>,
    pub(crate) request_id: Option<RequestId>,
    pub(crate) timeout: Duration,
    /// Whether retries are disabled.
    pub(crate) once: bool,
    pub(crate) metadata: Metadata,
    /// The first command that failed to encode or that its entity does not accept.
    pub(crate) invalid: Option<(EntityId, AskError)>,
}

impl Default for Plan {
    fn default() -> Self {
        let (parts, layouts, request_id, metadata, invalid) = Default::default();
        Self { parts, layouts, request_id, timeout: TIMEOUT, once: false, metadata, invalid }
    }
}

/// Asks a node to drive a transaction.
#[derive(Command)]
#[command(reply = Verdict, name = "duractor.transact")]
pub(crate) struct Transact {
    parts: Vec<Part>,
    request_id: Option<RequestId>,
    timeout_ms: u64,
    once: bool,
}

/// A transaction's outcome, if it is known. Add new variants at the end.
#[derive(Serialize, Deserialize)]
pub(crate) enum Verdict {
    Committed(Vec<(EntityId, Bytes)>),
    Vetoed(EntityId, Bytes),
    Conflict(EntityId),
    Failed(EntityId, Rejection),
    Aborted,
    Invalid(String),
}

impl<C> ReplyKey<C> {
    pub(crate) fn new(entity: EntityId) -> Self {
        Self { entity, command: PhantomData }
    }
}

impl Plan {
    /// Encodes and adds a command for an entity of kind `E`.
    pub(crate) fn ask<E: Handle<C>, C: Command>(&mut self, to: &EntityId, ask: &C) -> ReplyKey<C> {
        let call = check_known::<E, C>().and_then(|()| Call::of(ask).map_err(AskError::Codec));
        self.add(to.clone(), call);
        ReplyKey::new(to.clone())
    }

    /// Adds an encoded command, or records why it is invalid.
    pub(crate) fn add(&mut self, entity: EntityId, call: Result<Call, AskError>) {
        match call {
            Ok(Call { command, version, payload }) => {
                self.parts.push(Part { entity, command, version, payload });
            }
            Err(error) => _ = self.invalid.get_or_insert((entity, error)),
        }
    }

    /// Drives the transaction on this node. It may address only the application's entities.
    pub(crate) async fn run(
        mut self,
        shared: Arc<NodeContext>,
    ) -> Result<TransactionReplies, TransactionError> {
        let is_system = |it: &&Part| is_reserved(it.entity.kind()) || is_reserved(&it.command);
        self.invalid = self.parts.iter().find(is_system).map(|Part { entity, command, .. }| {
            (entity.clone(), AskError::unknown_command(entity.kind(), command))
        });
        let all_deduplicate = self.parts.iter().all(|part| {
            shared.registry(part.entity.kind()).is_some_and(|it| it.settings().dedup_count > 0)
        });
        Transaction { shared, plan: self, all_deduplicate, tenant: None }.run().await
    }

    /// Has a node drive the transaction. `closed` returns an error once the client has shut down.
    pub(crate) async fn send(
        self,
        router: &Arc<Router>,
        closed: &(dyn Fn() -> Option<AskError> + Sync),
    ) -> Result<TransactionReplies, TransactionError> {
        let Self { parts, request_id, timeout, once, metadata, .. } = self;
        let Some(entity) = &parts.first().map(|part| part.entity.clone()) else {
            return Err(TransactionError::Invalid { reason: "it has no commands".to_owned() });
        };
        let failed = |error: AskError| match error.commit_status() {
            CommitStatus::None => TransactionError::Failed { entity: entity.clone(), error },
            CommitStatus::Unknown => TransactionError::OutcomeUnknown { error },
        };
        let shard = router.map().of(entity);
        let until = deadline(timeout);
        let has_id = request_id.is_some();
        let mut way = Route::new(Some(router.clone()), shard, has_id && !once, until + GRACE);
        let options = &Options { metadata, ..Options::default() };
        let mut request = Transact { parts, request_id, timeout_ms: 0, once };
        let error = loop {
            request.timeout_ms = until.saturating_duration_since(Instant::now()).as_millis() as u64;
            let payload =
                &request.encode_oldest().map_err(|error| failed(AskError::Codec(error)))?;
            let outgoing = Outgoing::of::<Transact>(entity, payload, options);
            match way.try_remote(&outgoing, None).await {
                Ok((node, reply)) => match request.outcome(&reply, node, &router.map().get()) {
                    Err(error) if way.unknown() => return Err(error.after_unknown(shard)),
                    outcome => return outcome,
                },
                Err(error) if Instant::now() >= until => break error,
                Err(error) => {
                    if let Err(error) = way.failed(error, closed).await {
                        break error;
                    }
                }
            }
        };
        // No node has looked for an earlier run with this id.
        let is_open = has_id || way.unknown();
        Err(if is_open { failed(error).after_unknown(shard) } else { failed(error) })
    }
}

impl Transact {
    /// Decodes the reply of `node`.
    fn outcome(
        &self,
        reply: &[u8],
        node: Member,
        map: &duractor_journal::ShardMap,
    ) -> Result<TransactionReplies, TransactionError> {
        let unreadable = |error| TransactionError::OutcomeUnknown { error: AskError::Codec(error) };
        Err(match decode_reply::<Self>(reply).map_err(unreadable)? {
            Verdict::Committed(replies) => return Ok(TransactionReplies { replies }),
            Verdict::Vetoed(entity, reply) => TransactionError::Vetoed(Veto { entity, reply }),
            Verdict::Conflict(entity) => TransactionError::Conflict { entity },
            Verdict::Failed(entity, rejection) => {
                let part = self.parts.iter().find(|part| part.entity == entity);
                let command = part.map_or(Self::NAME, |part| &part.command);
                let error = rejection.ask_error(node, &entity, command, map);
                TransactionError::Failed { entity, error }
            }
            Verdict::Aborted => TransactionError::Aborted,
            Verdict::Invalid(reason) => TransactionError::Invalid { reason },
        })
    }
}

/// Drives a client's transaction.
pub(crate) fn inbound(shared: Arc<NodeContext>, inbound: InboundCommand) {
    let InboundCommand { entity, version, payload, options, reply, .. } = inbound;
    let shard = shared.map.of(&entity);
    let drive = async move {
        let Transact { parts, request_id, timeout_ms, once } =
            Transact::decode(version, &payload).map_err(AskError::Codec)?;
        let timeout = Duration::from_millis(timeout_ms);
        let (metadata, has_id) = (options.metadata, request_id.is_some());
        let plan = Plan { parts, request_id, timeout, once, metadata, ..Plan::default() };
        let verdict = match plan.run(shared).await {
            Ok(done) => Verdict::Committed(done.replies),
            Err(TransactionError::Vetoed(Veto { entity, reply })) => Verdict::Vetoed(entity, reply),
            Err(TransactionError::Conflict { entity }) => Verdict::Conflict(entity),
            // Another node can drive the transaction.
            Err(TransactionError::Failed {
                error: error @ (AskError::ShuttingDown | AskError::NodeFailed { .. }),
                ..
            }) => return Err(error),
            Err(TransactionError::Failed { entity, error }) => {
                Verdict::Failed(entity, Rejection::from(&error))
            }
            Err(TransactionError::Aborted) => Verdict::Aborted,
            Err(TransactionError::Invalid { reason }) => Verdict::Invalid(reason),
            // A client reports any failure with a request id as unknown, and does not retry this one.
            Err(TransactionError::OutcomeUnknown { error: error @ AskError::Standby { .. } })
                if has_id =>
            {
                return Err(error);
            }
            Err(TransactionError::OutcomeUnknown { error }) => {
                return Err(AskError::outcome_unknown(shard, error));
            }
        };
        encode_reply::<Transact>(&verdict).map_err(|error| AskError::outcome_unknown(shard, error))
    };
    spawn(async move { reply.send(drive.await) }.boxed());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::golden_command;

    /// Clients and nodes of different releases exchange these bytes, so they must never change.
    #[test]
    fn wire_format_is_stable() {
        let (entity, payload) = (EntityId::new("k", "1").unwrap(), Bytes::from_static(b"p"));
        let part = Part { entity: entity.clone(), command: "C".into(), version: 2, payload };
        let request_id = RequestId::new("r").ok();
        let request = Transact { parts: vec![part], request_id, timeout_ms: 300, once: true };
        golden_command(&[(&request, 1, "duractor.transact:0101016b01310143020170010172ac02")]);
        let (id, reply) = (|| entity.clone(), || Bytes::from_static(b"r"));
        let rejection = Rejection::new(CommitStatus::None, true, "e", None::<()>);
        let verdicts: [(_, &[u8]); 6] = [
            (Verdict::Committed(vec![(id(), reply())]), b"\x00\x01\x01k\x011\x01r"),
            (Verdict::Vetoed(id(), reply()), b"\x01\x01k\x011\x01r"),
            (Verdict::Conflict(id()), b"\x02\x01k\x011"),
            (Verdict::Failed(id(), rejection), b"\x03\x01k\x011\x00\x01\x01e\x00"),
            (Verdict::Aborted, b"\x04"),
            (Verdict::Invalid("i".into()), b"\x05\x01i"),
        ];
        for (verdict, bytes) in verdicts {
            let expected = [b"\x11duractor.transact\x01", bytes].concat();
            assert_eq!(encode_reply::<Transact>(&verdict).unwrap(), expected);
        }
    }
}
