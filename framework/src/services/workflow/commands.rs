//! The commands of a workflow's entity.

use std::marker::PhantomData;

use bytes::Bytes;
use duractor_journal::EntityId;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{definition::Workflow, record::StepResult};
use crate::{
    Command,
    codec::{
        CodecError, Decoder,
        command::ReplyUpcasts,
        digest::{Canonical, Failed},
        shape::layout::{Fields, Layout, Style},
        unknown,
    },
    entity::system_state::activities::CallKey,
};

/// Starts a workflow with this input, unless its key was started before. Replies whether it did.
///
/// A repeated start has no effect, even with another input, until the entity is deleted.
#[derive(Debug, Clone)]
pub struct Start<W>(pub W);

impl<W: Workflow> Command for Start<W> {
    type Reply = bool;
    const NAME: &'static str = "start";
    const VERSION: u16 = W::VERSION;

    fn encode(&self) -> Result<Bytes, CodecError> {
        self.0.encode()
    }

    fn encode_oldest(&self) -> Result<(u16, Bytes), CodecError> {
        self.0.encode_oldest()
    }

    fn request_fields(&self, out: &mut Canonical) -> Result<(), Failed> {
        self.0.request_fields(out)
    }

    fn decode(version: u16, payload: &[u8]) -> Result<Self, CodecError> {
        W::decode(version, payload).map(Self)
    }

    fn layouts() -> Vec<Layout> {
        W::layouts().into_iter().map(|layout| Layout { name: Self::NAME, ..layout }).collect()
    }
}

/// Sends a signal to a workflow, which keeps it until its function [awaits](super::Flow::signal)
/// it. The signal may arrive before the start. Replies `false` if the workflow has ended.
///
/// Each command is another signal, so give it a [request id](crate::entities::Ask::request_id) to retry it.
#[derive(Debug, Clone)]
pub struct Signal<S>(pub S);

impl<S: Command> Command for Signal<S> {
    type Reply = bool;
    const NAME: &'static str = S::NAME;
    const VERSION: u16 = S::VERSION;

    fn encode(&self) -> Result<Bytes, CodecError> {
        self.0.encode()
    }

    fn encode_oldest(&self) -> Result<(u16, Bytes), CodecError> {
        self.0.encode_oldest()
    }

    fn request_fields(&self, out: &mut Canonical) -> Result<(), Failed> {
        self.0.request_fields(out)
    }

    fn decode(version: u16, payload: &[u8]) -> Result<Self, CodecError> {
        S::decode(version, payload).map(Self)
    }

    fn layouts() -> Vec<Layout> {
        S::layouts()
    }
}

/// Asks a workflow to stop. Replies `false` if it is not running.
///
/// From then on, its sleeps and waits for signals fail with
/// [`StepError::Cancelled`](super::StepError::Cancelled). Its children are cancelled, and so are its
/// calls unless they are [abandoned](super::ClosePolicy::Abandon), including later ones. Its
/// commands continue, so that the function learns their results and can undo them. Compensations,
/// and anything else in a [`shield`](super::Flow::shield), are not affected.
///
/// Once the function has seen the cancellation, it can clean up with calls that have no close
/// policy. It has seen it when a step fails, a child ends, [`cancelled`](super::Flow::cancelled)
/// completes or [`is_cancelled`](super::Flow::is_cancelled) returns `true`.
#[derive(Debug, Clone, Copy, Command)]
#[command(name = "cancel", reply = bool)]
pub struct Cancel;

/// Asks for a workflow's status. Create it with `Status::default()`.
#[derive(Debug)]
pub struct Status<W>(PhantomData<fn() -> W>);

impl<W> Default for Status<W> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<W> Clone for Status<W> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl<W: Workflow> Command for Status<W> {
    type Reply = WorkflowStatus<W::Reply>;
    const NAME: &'static str = "status";
    const VERSION: u16 = W::REPLY_VERSION;
    const REPLY_VERSION: u16 = W::REPLY_VERSION;

    fn encode(&self) -> Result<Bytes, CodecError> {
        Ok(Bytes::new())
    }

    fn decode(version: u16, payload: &[u8]) -> Result<Self, CodecError> {
        if version > Self::VERSION {
            return Err(unknown(&[Self::schema()], Self::NAME, version));
        }
        Decoder::new(Self::NAME, version, payload).finish().map(|()| Self::default())
    }

    fn layouts() -> Vec<Layout> {
        let fields = Some(Fields(Style::Named, Vec::new()));
        vec![Layout { name: Self::NAME, versions: 1..=Self::VERSION, fields }]
    }

    fn reply_upcasts(all: &mut impl ReplyUpcasts<Self::Reply>) {
        W::reply_upcasts(&mut InStatus(all));
    }
}

/// An adapter that turns each upcast of an output into one of a status.
struct InStatus<'a, U>(&'a mut U);

impl<R, U: ReplyUpcasts<WorkflowStatus<R>>> ReplyUpcasts<R> for InStatus<'_, U> {
    fn add<Old: DeserializeOwned>(&mut self, version: u16, upcast: impl Fn(Old) -> R) {
        self.0.add(version, |status: WorkflowStatus<Old>| match status {
            WorkflowStatus::NotStarted => WorkflowStatus::NotStarted,
            WorkflowStatus::Running => WorkflowStatus::Running,
            WorkflowStatus::Finished(output) => WorkflowStatus::Finished(upcast(output)),
            WorkflowStatus::Terminated(reason) => WorkflowStatus::Terminated(reason),
        });
    }
}

/// The status of a workflow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum WorkflowStatus<R> {
    /// No workflow has been started with this key.
    NotStarted,
    /// The function has not returned yet.
    Running,
    /// The function has returned this output.
    Finished(R),
    /// An operator or its parent has ended the workflow, for this reason.
    Terminated(String),
}

/// Ends the sleeps that are due, continues the work that did not fit in a batch, and carries out an
/// operator's change to a quarantined run.
#[derive(Command)]
#[command(name = "workflow.resume", reply = ())]
pub(super) struct Resume;

/// The outcome of a delivery. It has the fields of an [`Outcome`](crate::Outcome), in their order.
#[derive(Command)]
#[command(name = "workflow.answered", reply = ())]
pub(super) struct Answered(pub(super) EntityId, pub(super) u64, pub(super) Result<Bytes, String>);

/// Ends a workflow without running its function. Replies whether it was running.
#[derive(Command)]
#[command(name = "workflow.terminate", reply = bool)]
pub(super) struct Terminate {
    pub(super) reason: String,
}

/// Starts a child, with the seed of its idempotency keys and the version and payload of its input.
/// The delivery identifies the parent's step.
#[derive(Command)]
#[command(name = "workflow.adopt", reply = ())]
pub(super) struct Adopt(pub(super) CallKey, pub(super) u16, pub(super) Bytes);

/// Cancels a run if it is the child of the sender's delivery with this number.
#[derive(Command)]
#[command(name = "workflow.cancel-child", reply = ())]
pub(super) struct CancelChild(pub(super) u64);

/// The result of the child that the delivery with this number was to start.
#[derive(Command)]
#[command(name = "workflow.child-ended", reply = ())]
pub(super) struct ChildEnded(pub(super) u64, pub(super) StepResult);

/// Deletes a run at the end of its retention period.
#[derive(Command)]
#[command(name = "workflow.expire", reply = ())]
pub(super) struct Expire;

/// Asks for a run's progress value as JSON.
#[derive(Command)]
#[command(name = "workflow.progress", reply = Option<String>)]
pub(crate) struct ReadProgress;

/// The call for which an update waits. Its reply is the encoded reply to the signal, if there is one.
#[derive(Command)]
#[command(name = "(promise)", reply = Option<Bytes>)]
pub(super) struct Promise;

/// Terminates a run if it is the child of the sender's delivery with this number.
#[derive(Command)]
#[command(name = "workflow.terminate-child", reply = ())]
pub(super) struct TerminateChild {
    pub(super) number: u64,
    /// Whether the sender was terminated itself.
    pub(super) is_tree: bool,
}

/// Ends a run that is about to be erased or deleted. Replies whether it has more work to stop, so
/// that the command must be repeated.
#[derive(Command)]
#[command(name = "workflow.dismiss", reply = bool)]
pub(super) struct Dismiss {
    pub(super) reason: String,
}
