//! A client's stale read, which a node answers from its replica in any role.

use bytes::Bytes;

use crate::{
    entity::{
        command_set::{RawCommand, door},
        envelope::RemoteReply,
        error::AskError,
        system_state::{Call, is_reserved},
    },
    runtime::{
        mailbox::Mailbox, replica_cache::ReplicaRead, service::Inbound, stale_read::StaleRead,
    },
};

pub(super) async fn inbound(inbound: Inbound<StaleRead>) -> Result<(u64, Bytes), AskError> {
    let Inbound { shared, entity, options, command, .. } = inbound;
    let Call { command, version, payload } = command.call;
    let kind = shared.registry(entity.kind()).filter(|_| !is_reserved(&command));
    let found = kind.and_then(|kind| Some((door(&*kind.rules.entity, &command)?, kind)));
    let (decode, kind) = found.ok_or_else(|| AskError::unknown_command(entity.kind(), &command))?;
    let (reply, replied) = RemoteReply::channel(entity.clone());
    let revision = match decode(RawCommand { version, payload, options, reply }) {
        Some(envelope) => Mailbox::new(&entity, &kind).inspect(envelope).await.0,
        None => 0,
    };
    let reply = replied.await.map_err(|_| AskError::Lost { entity })??;
    Ok((revision, reply))
}
