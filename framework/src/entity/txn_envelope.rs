//! Envelopes that carry transaction steps through a participant's mailbox.
//!
//! | Step | Purpose |
//! |---|---|
//! | [`Step::Consider`] | Single-shard transaction: handle the command without writing, and stay locked until all participants are written together. |
//! | [`Step::Prepare`] | Cross-shard transaction: handle the command, persist the prepared result, and stay locked until the decision. |
//! | [`Step::Decide`] | Apply the decision. |
//!
//! Steps take priority over queued commands, and a locked entity accepts only steps.

use bytes::Bytes;

use crate::{
    codec::{
        CodecError,
        command::{Command, encode_reply},
    },
    entity::{
        context::Context,
        envelope::RemoteReply,
        erased::{DynEntity, DynState},
        erased_effect::{BoxEnvelope, Envelope, ErasedEffect, Options, Sent, Step},
        error::AskError,
        request::Fields,
    },
};

/// A transaction step with its reply handle.
pub(crate) struct StepEnvelope {
    step: Option<Step>,
    name: &'static str,
    options: Options,
    reply_result: Option<Result<Bytes, AskError>>,
    reply: Option<RemoteReply>,
}

impl StepEnvelope {
    pub(crate) fn boxed(
        step: Step,
        name: &'static str,
        mut options: Options,
        reply: Option<RemoteReply>,
    ) -> BoxEnvelope {
        if let Step::Prepare { tx, .. } = &step {
            options.request_id = tx.request_id();
        }
        Box::new(Self { step: Some(step), name, options, reply_result: None, reply })
    }
}

impl Envelope for StepEnvelope {
    fn name(&self) -> &'static str {
        self.name
    }

    fn handler_name(&self) -> &'static str {
        match &self.step {
            Some(Step::Consider { command, .. } | Step::Prepare { command, .. }) => command.name(),
            Some(Step::Decide { .. }) | None => self.name,
        }
    }

    fn options(&self) -> &Options {
        &self.options
    }

    fn fields(&mut self) -> Option<Fields> {
        match self.step.as_mut()? {
            Step::Consider { command, .. } | Step::Prepare { command, .. } => command.fields(),
            Step::Decide { .. } => None,
        }
    }

    fn is_step(&self) -> bool {
        true
    }

    fn is_decision(&self) -> bool {
        matches!(self.step, Some(Step::Decide { .. }))
    }

    fn take_step(&mut self) -> Option<Step> {
        self.step.take()
    }

    fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, _: &Context) -> ErasedEffect {
        ErasedEffect::default()
    }

    fn settle(&mut self, _: &dyn DynState) {}

    fn encode_reply(&self) -> Result<Bytes, CodecError> {
        Ok(Bytes::new())
    }

    fn recall(&mut self, _: &[u8]) {}

    fn repeat(&mut self, reply: Option<Bytes>) {
        self.reply_result = Some(Ok(reply.unwrap_or_default()));
    }

    fn reject(&mut self, error: AskError) {
        self.reply_result = Some(Err(error));
    }

    fn send(self: Box<Self>) -> Option<Sent> {
        let reply_result = self.reply_result?;
        let sent = Sent::of(&reply_result);
        match self.reply {
            Some(reply) => reply.send(reply_result),
            None => {
                if let Err(error) = reply_result {
                    tracing::debug!(step = self.name, %error, "transaction step was rejected");
                }
            }
        }
        Some(sent)
    }
}

/// Sets the reply to a step.
pub(crate) fn set_reply<C: Command>(envelope: &mut BoxEnvelope, reply: &C::Reply) {
    match encode_reply::<C>(reply) {
        Ok(bytes) => envelope.repeat(Some(bytes)),
        Err(error) => envelope.reject(AskError::Codec(error)),
    }
}
