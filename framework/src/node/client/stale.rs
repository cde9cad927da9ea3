//! A client's stale reads, and sending them to a preferred site.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, Seq};

use super::{Client, ClientAsk, ClientRef, Inner};
use crate::{
    codec::{
        command::{Command, decode_reply},
        declare::CommandLayout,
    },
    entity::{
        command_set::check_known, effect::Handle, erased_effect::Options, error::AskError,
        system_state::Call,
    },
    runtime::{entity_ref::Stale, stale_read::StaleRead},
    sharding::router::{Outgoing, decode_remote_reply},
    support::task::deadline,
};

impl Client {
    /// Returns a client that sends its [stale reads](ClientAsk::stale) to the cluster of
    /// `preferred`, such as a nearby standby. If that fails or uses up half of the timeout, the
    /// read goes to this client's cluster, like all other requests.
    #[must_use]
    pub fn prefer_for_reads(self, preferred: &Client) -> Self {
        Self { preferred: Some(preferred.inner.clone()), ..self }
    }
}

impl<E: Handle<C>, C: Command> ClientAsk<E, C> {
    /// Runs a read-only command on the entity's stored state, without starting the entity. A
    /// standby accepts it too, and its reply may be outdated.
    ///
    /// The shard's owner answers. If there is none, as without a quorum, any replica does.
    ///
    /// # Errors
    ///
    /// - [`AskError::NotARead`] if the command would change anything.
    /// - [`AskError::Unavailable`] or [`AskError::NotOwner`] if no replica answers in time.
    ///
    /// It can also fail like an ask, but never has an effect.
    pub async fn stale(self) -> Result<Stale<C::Reply>, AskError> {
        check_known::<E, C>()?;
        let Self { entity: ClientRef { client, id, .. }, command, timeout, options } = self;
        let Client { inner, preferred } = client;
        let call = Call::of(&command).map_err(AskError::Codec)?;
        let payload = StaleRead { call }.encode_oldest().map_err(AskError::Codec)?;
        let read = async |at: &Arc<Inner>, entity: &EntityId, limit: Duration| {
            let until = deadline(limit);
            let shard = at.map.of(entity);
            at.shapes.check((E::KIND, shard), &CommandLayout::of::<C>(), until).await?;
            let options = &Options { deadline: Some(until), ..options.clone() };
            let outgoing = Outgoing::of::<StaleRead>(entity, &payload, options);
            let reply = at.send(&outgoing, None, (true, until)).await;
            let reply = reply.and_then(decode_remote_reply::<StaleRead>);
            let (revision, reply) = reply.map_err(|error| error.into_read(shard))?;
            let reply = decode_reply::<C>(&reply).map_err(AskError::Codec)?;
            Ok::<_, AskError>(Stale { reply, revision: Seq(revision) })
        };
        let Some(preferred) = preferred else { return read(&inner, &id, timeout).await };
        match read(&preferred, &id, timeout / 2).await {
            Err(error) if error.is_transient() => read(&inner, &id, timeout / 2).await,
            read => read,
        }
    }
}
