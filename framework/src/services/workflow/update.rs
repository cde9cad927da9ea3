//! Updates: signals whose sender waits for a reply from the function.
//!
//! The command waits for a promise, which is a call that only the run itself ends. A retry thus
//! joins the first attempt, and the reply is remembered like that of any other command.

use std::{cell::RefCell, future::poll_fn, marker::PhantomData, rc::Rc, task::Poll};

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    execution::Execution,
    flow::Flow,
    record::{MAX_VALUE_BYTES, StepError},
    step::decode,
};
use crate::{
    Command,
    codec::{
        CodecError,
        command::{ReplyUpcasts, encode_reply},
        digest::{Canonical, Failed},
        shape::layout::Layout,
    },
    entity::activity_result::Name,
};

/// Sends a signal, and waits for the reply that the function gives it with [`Flow::update`]. Any
/// of the workflow's [signals](super::Workflow::Signals) can be sent in this way.
///
/// Unlike a signal, an update cannot precede the start, and fails with [`UpdateError::Ended`].
///
/// The update stays with the run if the caller stops waiting. A retry with the same
/// [request id](crate::entities::Ask::request_id) is not another update, and gets the same reply.
#[derive(Debug, Clone)]
pub struct Update<S>(pub S);

/// The reason why an [`Update`] has no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum UpdateError {
    /// The run has ended before the function took the update, or does not exist. No later run with
    /// its key gets the update.
    #[error("the workflow is not running, and has not taken the update")]
    Ended,
    /// The function may have acted on the update. It dropped the [`Responder`] or continued as new
    /// with it, or took the update as a signal. Or an operator terminated or removed the run.
    #[error("the workflow did not answer the update")]
    Unanswered,
}

impl<S: Command> Update<S> {
    const COMPOSED_NAME: &'static Name = &Name::of(&[S::NAME, "#update"]);
}

impl<S: Command> Command for Update<S> {
    type Reply = Result<S::Reply, UpdateError>;
    const NAME: &'static str = Self::COMPOSED_NAME.as_str();
    const VERSION: u16 = S::VERSION;
    const REPLY_VERSION: u16 = S::REPLY_VERSION;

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
        S::layouts().into_iter().map(|layout| Layout { name: Self::NAME, ..layout }).collect()
    }

    fn reply_upcasts(all: &mut impl ReplyUpcasts<Self::Reply>) {
        S::reply_upcasts(&mut InResult(all));
    }
}

/// An adapter that turns each upcast of a signal's reply into one of an update's.
struct InResult<'a, U>(&'a mut U);

impl<R, U: ReplyUpcasts<Result<R, UpdateError>>> ReplyUpcasts<R> for InResult<'_, U> {
    fn add<Old: DeserializeOwned>(&mut self, version: u16, upcast: impl Fn(Old) -> R) {
        self.0.add(version, |reply: Result<Old, UpdateError>| reply.map(&upcast));
    }
}

/// The duty to answer the promise with this number, if a signal has one.
struct Duty(Rc<RefCell<Execution>>, Option<u64>);

impl Drop for Duty {
    fn drop(&mut self) {
        self.1.into_iter().for_each(|number| self.0.borrow_mut().answer(number, None));
    }
}

/// The way to reply to an [`Update`]. The function may take further steps before it replies. If it
/// drops this value instead, the caller gets [`UpdateError::Unanswered`].
#[must_use = "the caller waits for a reply"]
pub struct Responder<S>(Duty, PhantomData<fn(S)>);

impl<S: Command> Responder<S> {
    /// Replies to the caller, once the steps so far are committed. The reply may have 1 MB. It is
    /// dropped if the update was sent as a plain [`Signal`](super::Signal).
    ///
    /// This is not a step, so a later release may reply earlier or later.
    pub fn reply(self, reply: S::Reply) {
        let Duty(execution, Some(number)) = &self.0 else { return };
        let problem = match encode_reply::<S>(&reply) {
            Ok(reply) if reply.len() <= MAX_VALUE_BYTES => {
                return execution.borrow_mut().answer(*number, Some(reply));
            }
            Ok(_) => format!("exceeds the limit of {MAX_VALUE_BYTES} bytes"),
            Err(error) => format!("cannot be encoded: {error}"),
        };
        execution.borrow_mut().fail(format!("the reply to {} {problem}", S::NAME), None);
    }
}

impl Flow {
    /// Waits like [`signal`](Self::signal), and also returns the way to reply to an [`Update`].
    /// Updates and plain signals of one type are in the same queue.
    #[track_caller]
    pub fn update<S: Command>(
        &self,
    ) -> impl Future<Output = Result<(S, Responder<S>), StepError>> + use<S> {
        let mut step = self.signal::<S>();
        poll_fn(move |context| {
            let value = std::task::ready!(step.poll_value(context))?;
            let responder = Responder(Duty(step.execution.clone(), value.promise), PhantomData);
            let signal = decode(&step.execution, None, S::decode, &value);
            signal.map_or(Poll::Pending, |signal| Poll::Ready(Ok((signal, responder))))
        })
    }
}
