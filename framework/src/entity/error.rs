//! Command and node errors, and whether a failed operation may have taken effect.

use std::{borrow::Cow, sync::Arc, time::Duration};

use duractor_journal::{
    CommitStatus, EntityId, InvalidId, InvalidTenant, JournalError, Member, Seq, ShardId, Tenant,
    record::InvalidRequestId,
};

use crate::{
    codec::{CodecError, command::Command},
    entity::full_outbox::busy_message,
};

/// The reason why a command received no reply.
///
/// [`AskError::commit_status`] reports whether the command may have taken effect, and
/// [`AskError::is_transient`] whether a retry can succeed.
///
/// A rejection by the entity's own business rules is not an `AskError`. Model it as a reply, with
/// `reply = Result<_, _>`.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum AskError {
    /// The command is not in the entity's `Commands`. Also returned if the effect delivers a
    /// command, or sets one as a reminder, that is not in the receiver's `Commands`.
    #[error(
        "entity kind {kind:?} does not accept the command {command:?}; check that it is in the \
         entity's `Commands` and that the kind is registered on every node"
    )]
    UnknownCommand {
        /// The entity kind.
        kind: String,
        /// The command's stable name.
        command: String,
    },
    /// The entity accepts no more work at the moment (backpressure). Retry later.
    ///
    /// Its [`mailbox`](crate::EntitySettings::mailbox) is full, or the command would add to a full
    /// [`outbox`](crate::EntitySettings::outbox) or to too many running
    /// [side effects](crate::Effect::then).
    #[error("{}", busy_message(.entity, .waiting))]
    Busy {
        /// The entity. For a full outbox, the kind is `duractor.outbox`, and the key describes the
        /// sender and the receiver that has most of its pending deliveries.
        entity: EntityId,
        /// The number of items, such as commands or deliveries, that count against the limit.
        waiting: usize,
    },
    /// The entity's node is overloaded, short of memory, or has reached its limit of pending commands
    /// (backpressure). Retry later.
    #[error("the node is busy: {}", busy_cause(*open))]
    NodeBusy {
        /// The number of commands that are queued or in progress, or 0 if memory is short.
        open: u64,
    },
    /// No reply arrived within the timeout. The command may have been executed, or may still be.
    #[error("timed out waiting for a reply from {entity}")]
    Timeout {
        /// The entity.
        entity: EntityId,
    },
    /// The timeout expired while the command was in the mailbox. The command was dropped without
    /// being executed.
    #[error("command for {entity} expired in the mailbox and was not executed")]
    Expired {
        /// The entity.
        entity: EntityId,
    },
    /// The entity is not at the revision that the caller expected.
    #[error("the entity is at revision {actual}, not at the expected {expected}")]
    RevisionMismatch {
        /// The revision that the caller expected.
        expected: Seq,
        /// The entity's current revision.
        actual: Seq,
    },
    /// The entity's state cannot be recovered from its stored events. It rejects commands until the
    /// cause is fixed; see [`EntityRef::clear_quarantine`](crate::EntityRef::clear_quarantine).
    #[error("{entity} is quarantined: {reason}")]
    Quarantined {
        /// The entity.
        entity: EntityId,
        /// The reason why recovery failed.
        reason: Arc<str>,
    },
    /// The handler or `apply` panicked on this command, or its output cannot be written. The entity
    /// continues from its stored events.
    #[error("{entity} crashed while handling the command: {reason}")]
    Crashed {
        /// The entity.
        entity: EntityId,
        /// The panic message, or a description of the output that cannot be written.
        reason: String,
    },
    /// The command would exceed a limit in the entity's settings.
    #[error("{entity} rejected the command: more than {limit} {what}")]
    LimitReached {
        /// The entity.
        entity: EntityId,
        /// The limited resource, such as `"stashed commands"`.
        what: Cow<'static, str>,
        /// The limit.
        limit: usize,
    },
    /// The entity can no longer determine whether it executed this delivery, because too many other
    /// senders have delivered to it since. See
    /// [`EntitySettings::senders`](crate::EntitySettings::senders).
    #[error("{entity} no longer has a record of whether it executed this delivery")]
    Forgotten {
        /// The entity.
        entity: EntityId,
    },
    /// The command was sent as a stale read ([`Ask::stale`](crate::entities::Ask::stale)), but its handler
    /// returned an event, a timer, a side effect or another change, or used unstored state. Nothing
    /// was done.
    #[error("stale read of {entity} rejected: the command is not read-only")]
    NotARead {
        /// The entity.
        entity: EntityId,
    },
    /// The key of the entity, or of an entity that the effect addresses, is invalid.
    #[error("{0}{hint}", hint = key_hint(.0))]
    InvalidId(InvalidId),
    /// A string is not a valid [`RequestId`](crate::RequestId).
    #[error(transparent)]
    InvalidRequestId(#[from] InvalidRequestId),
    /// The entity kind is not registered on this node.
    #[error("the kind {kind:?} is not registered on this node: add `.register(..)` before `start`")]
    NotRegistered {
        /// The entity kind.
        kind: &'static str,
    },
    /// The request id was already used, and the stored reply does not fit this command.
    ///
    /// If the id was used for a different command, this command had no effect.
    ///
    /// If it was used for the same command with a different reply type, for example before an
    /// upgrade, the command was executed but its reply cannot be decoded. Do not resend it: once
    /// the id is forgotten, the command would be executed again.
    #[error("{cause}: {0}", cause = match .0.is_same_command() {
        true => "the command was already executed with this request id, but its reply cannot be read",
        false => "the request id was already used for another command",
    })]
    RequestIdReused(CodecError),
    /// The command cannot be encoded or decoded.
    #[error(transparent)]
    Codec(CodecError),
    /// The journal rejected this command's events.
    #[error(transparent)]
    Journal(JournalError),
    /// The journal rejected earlier events that this command depends on.
    #[error("an earlier command of the entity was not committed: {cause}")]
    Aborted {
        /// The reason why the earlier command was not committed.
        cause: String,
        /// Whether this command may have taken effect.
        effect: CommitStatus,
    },
    /// Another node runs the shard's entities, or no node currently does. Send the command to the
    /// leader. If the leader is unknown, retry soon: a new one is elected within about a second.
    #[error("this node does not own {shard}{}", .leader.map(|l| format!("; the owner is {l}")).unwrap_or_default())]
    NotOwner {
        /// The entity's shard.
        shard: ShardId,
        /// The shard's leader, if this node knows it.
        leader: Option<Member>,
    },
    /// This node lost leadership after sending the command's events to the shard's replicas. The
    /// events may have been committed, or may still be.
    #[error("it is unknown whether the command's events were committed to {shard}: {reason}")]
    OutcomeUnknown {
        /// The entity's shard.
        shard: ShardId,
        /// The reason why the outcome is unknown.
        reason: String,
    },
    /// The shard cannot be served at the moment, for example because no quorum of its replicas is
    /// reachable. Also returned if the entity was not in memory and too many others were waiting to
    /// recover before it.
    #[error("{shard} is not available: {reason}")]
    Unavailable {
        /// The entity's shard.
        shard: ShardId,
        /// The reason why the shard is unavailable.
        reason: String,
    },
    /// The remote node that runs the entity returned an error that has no local variant, such as a
    /// journal error, or its response cannot be decoded.
    #[error("node {node}: {error}")]
    Remote {
        /// The remote node.
        node: Member,
        /// The error message.
        error: String,
        /// Whether the command may have taken effect.
        effect: CommitStatus,
        /// Whether the error is transient. See [`AskError::is_transient`].
        may_pass: bool,
    },
    /// The effect contains something that a transaction does not allow. In a transaction, an effect
    /// can only have events, a deletion and a reply.
    #[error("{entity} returned an effect with {what}, which a transaction does not allow")]
    NotInTransaction {
        /// The entity.
        entity: EntityId,
        /// The disallowed part, such as `"timers"`.
        what: &'static str,
    },
    /// The command cannot be executed together with the other commands of its transaction.
    #[error("{entity} cannot take part in the transaction: {reason}")]
    NotTogether {
        /// The entity.
        entity: EntityId,
        /// The reason why the entity cannot take part.
        reason: String,
    },
    /// The node is shutting down or has shut down.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The node's journal has stopped permanently, so the node accepts no more commands.
    #[error("the node has failed: {cause}")]
    NodeFailed {
        /// The journal's error message.
        cause: Arc<str>,
    },
    /// The entity was torn down before it replied. The command may have taken effect.
    #[error("{entity} was torn down before it replied")]
    Lost {
        /// The entity.
        entity: EntityId,
    },
    /// The request id was already used, but its reply was too large to store, or no encoding
    /// preserved it. The command was not executed again. Do not resend it: after
    /// [`dedup_age`](crate::EntitySettings::dedup_age), it would be.
    ///
    /// A caller on another node receives [`Remote`](Self::Remote) with the same commit status.
    #[error("{entity} has already executed this request, but no longer has its reply")]
    AlreadyExecuted {
        /// The entity.
        entity: EntityId,
    },
    /// The entity or its tenant was [erased](crate::erasure). It has no state, and its key can
    /// never be used again.
    #[error("{entity} was erased")]
    Erased {
        /// The entity.
        entity: EntityId,
    },
    /// The tenant has exceeded its [rate limit](crate::config::TenantsSection). Retry later.
    #[error("the tenant {tenant} has exceeded its rate limit; retry in {retry_after:.0?}")]
    RateLimited {
        /// The tenant.
        tenant: Tenant,
        /// How long it takes until the tenant's next command is admitted.
        retry_after: Duration,
    },
    /// A string is not the name of a [`Tenant`].
    #[error(transparent)]
    InvalidTenant(#[from] InvalidTenant),
    /// An imported delivery addresses another tenant's entity, or the framework itself.
    #[error("a delivery must address an application entity of its sender's tenant")]
    DeliveryForbidden,
    /// This cluster is not the primary [site](crate::site). Send the command there, or make it a
    /// [stale read](crate::entities::Ask::stale).
    #[error("this site is not the primary; send commands to the site {primary}{}", .address.as_ref().map(|it| format!(" at {it}")).unwrap_or_default())]
    Standby {
        /// The primary's name.
        primary: String,
        /// Its `site.address`, or else its URL in `site.peers`.
        address: Option<String>,
    },
    /// The entity's kind is [multi-site](crate::EntitySettings::multi_site), which rules this out.
    #[error("{entity} is a multi-site entity, so it cannot {what}")]
    MultiSite {
        /// The entity.
        entity: EntityId,
        /// The operation, such as `"take part in a transaction"`.
        what: &'static str,
    },
    /// The command would have to wait for a [call](crate::Effect::wait_for) or an
    /// [ask](crate::Effect::ask) whose handler keeps failing. Deploy a fix, or end that work as an
    /// operator.
    #[error(
        "{entity} is blocked by its wait for {activity:?}: {reason}; fix the handler, or end the \
         wait with `duractor calls fail` or, for an ask, `duractor deliveries fail`"
    )]
    Blocked {
        /// The entity.
        entity: EntityId,
        /// The name of the activity, or of the command that was asked.
        activity: String,
        /// The last error.
        reason: String,
    },
}

fn busy_cause(open: u64) -> String {
    match open {
        0 => "its memory is nearly exhausted".to_owned(),
        _ => format!("{open} commands are waiting"),
    }
}

impl AskError {
    /// Converts a journal error into the error that a caller sees.
    pub(crate) fn journal(error: JournalError) -> Self {
        match error {
            JournalError::NotLeader { shard, leader } => Self::NotOwner { shard, leader },
            JournalError::OutcomeUnknown { shard, reason } => Self::outcome_unknown(shard, reason),
            JournalError::Unavailable { shard, reason } => Self::Unavailable { shard, reason },
            JournalError::WrongExpectedSeq { entity, actual: Seq::MAX, .. } => {
                Self::Erased { entity }
            }
            error => Self::Journal(error),
        }
    }

    /// Converts the error for the remote sender of a delivery, which retries indefinitely. A
    /// journal that temporarily accepts no writes, for example on a full disk, must not count as a
    /// rejection of the command.
    pub(crate) fn into_delivery(self, shard: ShardId) -> Self {
        let reason = match &self {
            Self::Journal(error) if !is_batch_rejected(error) => error.to_string(),
            Self::Aborted { cause, .. } => cause.clone(),
            _ => return self,
        };
        match self.commit_status() {
            CommitStatus::None => Self::Unavailable { shard, reason },
            CommitStatus::Unknown => self,
        }
    }

    /// Converts the error of a read, which has no effect whether or not it was executed.
    pub(crate) fn into_read(self, shard: ShardId) -> Self {
        match self {
            error if error.commit_status() == CommitStatus::None => error,
            Self::Remote { node, error, may_pass: false, .. } => {
                Self::Remote { node, error, effect: CommitStatus::None, may_pass: false }
            }
            Self::Timeout { .. } => Self::unavailable(shard, "the read timed out"),
            _ => Self::unavailable(shard, "the read was interrupted"),
        }
    }

    pub(crate) fn unavailable(shard: ShardId, reason: impl ToString) -> Self {
        Self::Unavailable { shard, reason: reason.to_string() }
    }

    pub(crate) fn outcome_unknown(shard: ShardId, reason: impl ToString) -> Self {
        Self::OutcomeUnknown { shard, reason: reason.to_string() }
    }

    pub(crate) fn unknown_command(kind: &str, command: &str) -> Self {
        Self::UnknownCommand { kind: kind.to_owned(), command: command.to_owned() }
    }

    pub(crate) fn unencodable(name: &str, reason: impl ToString) -> Self {
        Self::Codec(CodecError::Encode { name: name.to_owned(), reason: reason.to_string() })
    }

    /// Returns the error for a payload of `C`, or of its reply, that cannot be decoded.
    pub(crate) fn malformed<C: Command>(reason: impl ToString) -> Self {
        let name = C::NAME.to_owned();
        Self::Codec(CodecError::Malformed { name, version: C::VERSION, reason: reason.to_string() })
    }

    /// Returns whether the command may have taken effect.
    ///
    /// - [`CommitStatus::None`]: it did not, and it is safe to retry.
    /// - [`CommitStatus::Unknown`]: it may have. Retry only with the same request id, and never
    ///   after [`RequestIdReused`](Self::RequestIdReused) or
    ///   [`AlreadyExecuted`](Self::AlreadyExecuted).
    ///
    /// The result covers only this call, not earlier calls with the same request id.
    #[must_use]
    pub fn commit_status(&self) -> CommitStatus {
        match self {
            Self::Timeout { .. }
            | Self::Lost { .. }
            | Self::OutcomeUnknown { .. }
            | Self::AlreadyExecuted { .. }
            | Self::Forgotten { .. } => CommitStatus::Unknown,
            Self::RequestIdReused(error) if error.is_same_command() => CommitStatus::Unknown,
            Self::Journal(error) => error.commit_status(),
            Self::Aborted { effect, .. } | Self::Remote { effect, .. } => *effect,
            _ => CommitStatus::None,
        }
    }

    /// Returns whether the error is transient, so that the same command may succeed a little later
    /// on this or another node.
    ///
    /// For example, a full queue may drain, or a shard may get a new owner. If this returns `true`,
    /// retry; if [`commit_status`](Self::commit_status) is unknown, retry only with the same
    /// request id. If it returns `false`, retrying does not help: the command is invalid, or an
    /// operator must fix something.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Busy { .. }
            | Self::NodeBusy { .. }
            | Self::RateLimited { .. }
            | Self::Timeout { .. }
            | Self::Expired { .. }
            | Self::Aborted { .. }
            | Self::NotOwner { .. }
            | Self::OutcomeUnknown { .. }
            | Self::Unavailable { .. }
            | Self::ShuttingDown
            | Self::NodeFailed { .. }
            | Self::Lost { .. } => true,
            Self::Journal(JournalError::Corrupt(_)) => false,
            Self::Journal(error) => !is_batch_rejected(error),
            Self::Remote { may_pass: is_transient, .. } => *is_transient,
            _ => false,
        }
    }
}

impl From<InvalidId> for AskError {
    fn from(error: InvalidId) -> Self {
        Self::InvalidId(error)
    }
}

/// Returns the remedy for a key that has the separator of a stored key.
fn key_hint(error: &InvalidId) -> &'static str {
    match error {
        InvalidId::Character { character: '\u{1f}', .. } => {
            "; if the key is from `EntityId::key`, which includes the tenant, use `local_key`"
        }
        _ => "",
    }
}

/// Returns whether the journal will never accept this batch, regardless of disk space and quorum.
pub(crate) fn is_batch_rejected(error: &JournalError) -> bool {
    matches!(error, JournalError::InvalidBatch { .. } | JournalError::TooLarge { .. })
}

/// Returns whether this release cannot decode the command. As with events, another release may be
/// able to.
pub(crate) fn is_unreadable(error: &AskError) -> bool {
    match error {
        AskError::UnknownCommand { .. } => true,
        AskError::Codec(error) => !matches!(error, CodecError::Encode { .. }),
        _ => false,
    }
}

/// Returns whether this error means that the journal has stopped permanently.
pub(crate) fn has_stopped(error: &JournalError) -> bool {
    matches!(
        error,
        JournalError::Closed | JournalError::Failed { .. } | JournalError::FailedUnderWay { .. }
    )
}
