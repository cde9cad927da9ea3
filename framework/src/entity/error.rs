//! What can go wrong with a command and with a node, and whether the command may have taken effect.

use std::{borrow::Cow, fmt, sync::Arc};

use duractor_journal::{
    Effect as TookEffect, EntityId, InvalidId, JournalError, Member, Seq, ShardId,
    record::InvalidRequestId,
};

use crate::codec::CodecError;

/// Why a command has no reply. [`AskError::effect`] says whether it may have taken effect, and
/// [`AskError::may_pass`] whether to try again.
///
/// A refusal by the entity's own rules is not here: it is a reply (`reply = Result<_, _>`).
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum AskError {
    /// The command is not in the entity's `Commands`; or one that its effect delivers, or sets as a reminder,
    /// is not in those of the entity that is to handle it.
    #[error(
        "{kind:?} takes no command {command:?}: is it in the entity's `Commands`, and is the kind \
         registered on every node?"
    )]
    UnknownCommand {
        /// The kind of entity.
        kind: String,
        /// The command's stable name.
        command: String,
    },
    /// As many commands as the entity's mailbox may hold are waiting. Try again later.
    #[error("{entity} is busy: {waiting} commands are waiting")]
    Busy {
        /// The entity.
        entity: EntityId,
        /// How many wait or are under way.
        waiting: usize,
    },
    /// As many commands as the node may hold are waiting. Try again later.
    #[error("the node is busy: {open} commands are waiting")]
    NodeBusy {
        /// How many wait or are under way.
        open: u64,
    },
    /// No answer within the time that the caller gave. The command may be carried out later.
    #[error("{entity} did not answer in time")]
    Timeout {
        /// The entity.
        entity: EntityId,
    },
    /// The caller's time was over before the entity came to the command. It was dropped.
    #[error("{entity} came to the command too late: its time was over")]
    Expired {
        /// The entity.
        entity: EntityId,
    },
    /// The entity is at another revision than the caller expected.
    #[error("the entity is at revision {actual}, not at the expected {expected}")]
    RevisionMismatch {
        /// What the caller expected.
        expected: Seq,
        /// What it is.
        actual: Seq,
    },
    /// The entity's stored events cannot be made into its state. It takes no commands until the
    /// cause is mended; see [`EntityRef::release`](crate::EntityRef::release).
    #[error("{entity} is quarantined: {reason}")]
    Quarantined {
        /// The entity.
        entity: EntityId,
        /// What does not fit.
        reason: Arc<str>,
    },
    /// The handler, or `apply`, panicked on this command, or what it gave cannot be written. The
    /// entity restarts from its events.
    #[error("{entity} failed on this command: {reason}")]
    Crashed {
        /// The entity.
        entity: EntityId,
        /// The panic's text, or what cannot be written.
        reason: String,
    },
    /// A bound of the entity's settings was reached by this command.
    #[error("{entity} refused the command: more than {limit} {what}")]
    LimitReached {
        /// The entity.
        entity: EntityId,
        /// What there would be too many of, as `"stashed commands"`.
        what: Cow<'static, str>,
        /// The bound.
        limit: usize,
    },
    /// Another entity delivers a command of which it is not known any more whether it was carried out:
    /// too many senders came since. See [`EntitySettings::senders`](crate::EntitySettings::senders).
    #[error("{entity} does not know any more whether it carried out this delivery")]
    Forgotten {
        /// The entity.
        entity: EntityId,
    },
    /// The command was asked of a replica ([`Ask::stale`](crate::Ask::stale)), and its handler wants more
    /// than to look: an event, a timer, a side effect. Nothing was done.
    #[error("{entity} is only looked at here, and the command would change something")]
    NotARead {
        /// The entity.
        entity: EntityId,
    },
    /// There can be no such entity, or none that the effect is for: its key is not allowed.
    #[error(transparent)]
    InvalidId(#[from] InvalidId),
    /// A text that was to be a [`RequestId`](crate::RequestId) is none.
    #[error(transparent)]
    InvalidRequestId(#[from] InvalidRequestId),
    /// The kind was not registered on this node.
    #[error("the kind {kind:?} is not registered on this node: add `.register(..)` before `start`")]
    NotRegistered {
        /// The kind.
        kind: &'static str,
    },
    /// The request id was used before for another command, and this one has no effect. Or it was used for
    /// this one, whose reply had another type then, as before an upgrade: that was carried out, and what it
    /// answered cannot be read. Do not send it again: once the id is forgotten, it is carried out anew.
    #[error("the request id was used before for another command: {0}")]
    RequestIdReused(CodecError),
    /// The command does not encode or decode.
    #[error(transparent)]
    Codec(CodecError),
    /// The journal refused this command's events.
    #[error(transparent)]
    Journal(JournalError),
    /// The journal refused events that this command's depend on.
    #[error("an earlier command of the entity was not committed: {cause}")]
    Aborted {
        /// Why the earlier one was not.
        cause: String,
        /// Whether this command may have taken effect.
        effect: TookEffect,
    },
    /// Another node runs the shard's entities, or none does for now. Go to the leader; where it is
    /// not known, ask again soon: a new one is found within a second or so.
    #[error("this node does not own {shard}{}", .leader.map(|l| format!("; {l} does")).unwrap_or_default())]
    NotOwner {
        /// The entity's shard.
        shard: ShardId,
        /// Who leads the shard, as far as this node knows.
        leader: Option<Member>,
    },
    /// The command's events were handed to the shard's replicas, and then this node ceased to lead
    /// them: the events may have been committed, or may still be.
    #[error("whether the command's events were committed to {shard} is not known: {reason}")]
    OutcomeUnknown {
        /// The entity's shard.
        shard: ShardId,
        /// What happened.
        reason: String,
    },
    /// The shard cannot be served now, as where no quorum of its replicas is reachable; or the entity was not
    /// in memory, and too many others were to be read before it.
    #[error("{shard} is not available: {reason}")]
    Unavailable {
        /// The entity's shard.
        shard: ShardId,
        /// Why.
        reason: String,
    },
    /// The entity's node, another one, says something that has no form of its own here, as an error of its
    /// journal; or its answer cannot be read.
    #[error("node {node}: {error}")]
    Remote {
        /// Which node.
        node: Member,
        /// What it said.
        error: String,
        /// Whether the command may have taken effect.
        effect: TookEffect,
        /// See [`AskError::may_pass`].
        may_pass: bool,
    },
    /// The effect has something that cannot be in a transaction: there an effect is events and an
    /// answer.
    #[error("{entity} answered a command of a transaction with an effect that has {what}")]
    NotInTransaction {
        /// The entity.
        entity: EntityId,
        /// What, as `"timers"`.
        what: &'static str,
    },
    /// The command cannot be carried out with the others of its transaction.
    #[error("{entity} cannot take part: {reason}")]
    NotTogether {
        /// The entity.
        entity: EntityId,
        /// Why.
        reason: String,
    },
    /// The node is shutting down, or is shut down.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The node's journal stopped for good, so the node takes no more commands.
    #[error("the node has failed: {cause}")]
    NodeFailed {
        /// What the journal said.
        cause: Arc<str>,
    },
    /// The entity was torn down before it answered.
    #[error("{entity} was torn down before it answered")]
    Lost {
        /// The entity.
        entity: EntityId,
    },
}

impl AskError {
    /// What an error of the journal means to a caller.
    pub(crate) fn journal(error: JournalError) -> Self {
        match error {
            JournalError::NotLeader { shard, leader } => AskError::NotOwner { shard, leader },
            JournalError::OutcomeUnknown { shard, reason } => {
                AskError::OutcomeUnknown { shard, reason }
            }
            JournalError::Unavailable { shard, reason } => AskError::Unavailable { shard, reason },
            error => AskError::Journal(error),
        }
    }

    /// What a delivery from another node hears, which waits for as long as it takes: a journal that takes
    /// nothing for now, as on a full disk, is no refusal of the command.
    pub(crate) fn into_delivery(self, shard: ShardId) -> Self {
        let reason = match &self {
            AskError::Journal(error) if !is_about_batch(error) => error.to_string(),
            AskError::Aborted { cause, .. } => cause.clone(),
            _ => return self,
        };
        match self.effect() {
            TookEffect::None => AskError::Unavailable { shard, reason },
            TookEffect::Unknown => self,
        }
    }

    /// Whether the command may have taken effect: with [`TookEffect::None`] it has not, and may be
    /// tried again; with [`TookEffect::Unknown`] retry only with the same request id, and not at all where
    /// the error is [`RequestIdReused`](Self::RequestIdReused). It speaks of this call alone, not of earlier
    /// ones with the same id.
    #[must_use]
    pub fn effect(&self) -> TookEffect {
        match self {
            AskError::Timeout { .. }
            | AskError::Lost { .. }
            | AskError::OutcomeUnknown { .. }
            | AskError::Forgotten { .. } => TookEffect::Unknown,
            AskError::RequestIdReused(error) if error.is_of_same_command() => TookEffect::Unknown,
            AskError::Journal(error) => error.effect(),
            AskError::Aborted { effect, .. } | AskError::Remote { effect, .. } => *effect,
            _ => TookEffect::None,
        }
    }

    /// Whether the same command may be answered a little later, at this node or another one: what is busy or
    /// full has room again, or a shard has its next owner. Then try again, where [`effect`](Self::effect) is
    /// unknown only with the same request id. If not, trying again is of no use: the command is at fault, or
    /// somebody has to mend something.
    #[must_use]
    pub fn may_pass(&self) -> bool {
        match self {
            AskError::Busy { .. }
            | AskError::NodeBusy { .. }
            | AskError::Timeout { .. }
            | AskError::Expired { .. }
            | AskError::Aborted { .. }
            | AskError::NotOwner { .. }
            | AskError::OutcomeUnknown { .. }
            | AskError::Unavailable { .. }
            | AskError::ShuttingDown
            | AskError::NodeFailed { .. }
            | AskError::Lost { .. } => true,
            AskError::Journal(JournalError::Corrupt(_)) => false,
            AskError::Journal(error) => !is_about_batch(error),
            AskError::Remote { may_pass, .. } => *may_pass,
            _ => false,
        }
    }
}

/// Whether the journal will never take this batch, whatever becomes of disks and quorums.
pub(crate) fn is_about_batch(error: &JournalError) -> bool {
    matches!(error, JournalError::InvalidBatch { .. } | JournalError::TooLarge { .. })
}

/// Whether this release cannot read a command. Another one may, as with events.
pub(crate) fn is_unreadable(error: &AskError) -> bool {
    match error {
        AskError::UnknownCommand { .. } => true,
        AskError::Codec(error) => !matches!(error, CodecError::Encode { .. }),
        _ => false,
    }
}

/// Whether a journal that gave this error takes nothing any more.
pub(crate) fn has_stopped(error: &JournalError) -> bool {
    matches!(
        error,
        JournalError::Closed | JournalError::Failed { .. } | JournalError::FailedUnderWay { .. }
    )
}
