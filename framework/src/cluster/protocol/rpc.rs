//! RPCs to other nodes.

use std::{sync::Arc, time::Duration};

use duractor_journal::{
    Member, Transport,
    transport::{Channel, Class},
};
use tokio::time::timeout;

use super::wire::{Message, Reply, Request, encode};
use crate::{cluster::model::error::Refusal, net::pending_requests::Pending};

/// A node's RPC client, with its pending requests.
pub(crate) struct Calls {
    transport: Arc<dyn Transport>,
    pending: Pending<Reply>,
}

impl Calls {
    /// Creates the client. `first` should be random, so that a response to an earlier run of this
    /// node is not accepted.
    pub(crate) fn new(transport: Arc<dyn Transport>, first: u64) -> Self {
        Self { transport, pending: Pending::new(first) }
    }

    /// Sends a one-way message to a peer. Returns `false` if it cannot be sent now.
    pub(crate) fn tell(&self, to: Member, message: &Message) -> bool {
        self.transport.send(to, Channel::Cluster, Class::Control, encode(message)).is_ok()
    }

    /// Sends a request to a peer and waits for the response.
    ///
    /// # Errors
    ///
    /// Returns the peer's rejection, [`Refusal::NotNow`] if there is no link to the peer, or
    /// [`Refusal::Unfinished`] on timeout.
    pub(crate) async fn ask(
        &self,
        to: Member,
        request: Request,
        wait: Duration,
    ) -> Result<Reply, Refusal> {
        let no_link = || Refusal::NotNow { reason: format!("there is no link to {to}") };
        let mut question = self.pending.ask(to, usize::MAX).map_err(|_| no_link())?;
        let asked = self.tell(to, &Message::Ask { id: question.id, request });
        let answer = if asked { timeout(wait, &mut question.answer).await.ok() } else { None };
        match answer {
            Some(Ok(Reply::Refused { refusal })) => Err(refusal),
            Some(Ok(reply)) => Ok(reply),
            Some(Err(_)) | None if asked => {
                Err(Refusal::Unfinished { reason: format!("{to} did not respond in time") })
            }
            _ => Err(no_link()),
        }
    }

    /// Completes a request with a received response.
    pub(crate) fn answered(&self, from: Member, id: u64, reply: Reply) {
        self.pending.answered(from, id, reply);
    }

    /// Fails all requests to a peer whose link was lost.
    pub(crate) fn gone(&self, peer: Member) {
        self.pending.lost(peer);
    }
}
