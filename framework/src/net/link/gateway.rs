//! The gateway: the node's only actor that peers can send to.
//!
//! Every actor with a serializable message type is exposed to every peer. There is therefore
//! exactly one such actor. It has no name, and all session traffic passes through it.

use std::sync::Weak;

use bytes::{Buf, Bytes};
use ractor::{ActorProcessingErr, ActorRef};

use super::{control_frame::ControlFrame, core::LinkContext, wire::Token};

pub(crate) struct Gateway;

#[ractor::actor(message = ControlFrame, state = Weak<LinkContext>, arguments = Weak<LinkContext>)]
impl Gateway {
    async fn pre_start(
        &self,
        _: ActorRef<ControlFrame>,
        core: Weak<LinkContext>,
    ) -> Result<Weak<LinkContext>, ActorProcessingErr> {
        Ok(core)
    }

    async fn handle(
        &self,
        _: ActorRef<ControlFrame>,
        ControlFrame(bytes): ControlFrame,
        core: &mut Weak<LinkContext>,
    ) -> Result<(), ActorProcessingErr> {
        let mut bytes = Bytes::from(bytes);
        let token: Option<Token> = bytes.get(..16).and_then(|token| token.try_into().ok());
        let link = core.upgrade().zip(token).and_then(|(core, token)| core.by_token(&token));
        if let Some(link) = link {
            bytes.advance(16);
            link.control_frame(bytes);
        }
        Ok(())
    }
}
