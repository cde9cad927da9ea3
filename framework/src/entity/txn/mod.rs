//! Data types for the steps that a transaction performs on its entities.
//!
//! The steps themselves are [`Step`](crate::entity::erased_effect::Step)s, delivered in a
//! [`StepEnvelope`](crate::entity::txn_envelope::StepEnvelope) envelope.

mod wire;

use bytes::Bytes;
use duractor_journal::{AppendBatch, JournalError, Seq};
use tokio::sync::oneshot;

pub(crate) use self::wire::{Decide, DoTogether, Part, Prepare, Promise, Stopped, Together, TxId};

/// An entity's proposed write in a single-shard transaction. The entity stays locked until the
/// write is settled.
pub(crate) struct Ready {
    /// `None` if the command is read-only.
    pub(crate) batch: Option<AppendBatch>,
    pub(crate) reply: Bytes,
    pub(crate) settle: Settle,
}

/// Outcome of an entity's proposed write.
#[derive(Debug, Clone)]
pub(crate) enum Settled {
    /// The write is committed, up to and including event `last`.
    Committed { last: Option<Seq> },
    /// The write is not committed and never will be.
    Aborted,
    /// The outcome is unknown. The entity restarts and recovers from its events.
    Unknown(JournalError),
}

/// One-shot callback that reports the outcome of a proposed write. Dropping it reports an unknown
/// outcome.
pub(crate) struct Settle(Option<Box<dyn FnOnce(Settled) + Send>>);

impl Settle {
    pub(crate) fn new(settle: impl FnOnce(Settled) + Send + 'static) -> Self {
        Self(Some(Box::new(settle)))
    }

    pub(crate) fn settle(mut self, settled: Settled) {
        if let Some(settle) = self.0.take() {
            settle(settled);
        }
    }
}

impl Drop for Settle {
    fn drop(&mut self) {
        if let Some(settle) = self.0.take() {
            settle(Settled::Unknown(JournalError::FailedUnderWay {
                cause: "the transaction was dropped before its outcome was known".into(),
            }));
        }
    }
}

/// Channel on which an entity sends its proposed write after evaluating a command.
///
/// If nothing is to be written, the channel is unused and the step replies directly: with
/// [`Promise::Stopped`], or with [`Promise::Prepared`] if the request was already executed.
pub(crate) type ReadySender = oneshot::Sender<Ready>;

/// A step whose command is not decoded yet, independent of the entity kind.
pub(crate) enum RawStep {
    Consider { part: Part, ready: ReadySender },
    Prepare { part: Part, tx: TxId, patience_ms: u64 },
    Decide { tx: TxId, number: Option<u64>, commit: bool },
}
