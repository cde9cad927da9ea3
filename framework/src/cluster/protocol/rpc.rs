//! RPCs to other nodes.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::{
    Member, Transport,
    transport::{Channel, Priority},
};
use tokio::time::timeout;

use super::wire::{Message, Reply, Request, encode};
use crate::{cluster::model::error::RejectReason, net::pending_requests::PendingRequests};

/// A node's RPC client, with its pending requests.
pub(crate) struct RpcClient {
    transport: Arc<dyn Transport>,
    pending: PendingRequests<Reply>,
}

impl RpcClient {
    /// Creates the client. `first` should be random, so that a response to an earlier run of this
    /// node is not accepted.
    pub(crate) fn new(transport: Arc<dyn Transport>, first: u64) -> Self {
        Self { transport, pending: PendingRequests::new(first) }
    }

    /// Sends a one-way message to a peer. Returns `false` if it cannot be sent now.
    pub(crate) fn tell(&self, to: Member, message: &Message) -> bool {
        self.tell_encoded(to, encode(message))
    }

    /// Like [`tell`](Self::tell), for a message that is encoded once for many peers.
    pub(crate) fn tell_encoded(&self, to: Member, frame: Bytes) -> bool {
        self.transport.send(to, Channel::Cluster, Priority::Control, frame).is_ok()
    }

    /// Responds to a peer's request.
    pub(crate) fn respond(&self, to: Member, id: u64, reply: Reply) {
        self.tell(to, &Message::Response { id, reply });
    }

    /// Sends a response that may be large, without delaying heartbeats.
    pub(crate) fn respond_in_bulk(&self, to: Member, id: u64, reply: Reply) {
        let frame = encode(&Message::Response { id, reply });
        // A small one must not wait behind a shard's copy.
        let lane = if frame.len() <= 4096 { Priority::Control } else { Priority::Bulk };
        if let Err(error) = self.transport.send(to, Channel::Cluster, lane, frame) {
            let rejection = RejectReason::Unfinished { reason: error.to_string() };
            self.respond(to, id, Reply::Rejected { rejection });
        }
    }

    /// Sends a request to a peer and waits for the response.
    ///
    /// # Errors
    ///
    /// Returns the peer's rejection, [`RejectReason::NotNow`] if there is no link to the peer, or
    /// [`RejectReason::Unfinished`] on timeout.
    pub(crate) async fn ask(
        &self,
        to: Member,
        request: Request,
        wait: Duration,
    ) -> Result<Reply, RejectReason> {
        self.ask_on(Priority::Control, to, request, wait).await
    }

    /// Like [`ask`](Self::ask), but the request queues behind the frames of the given lane.
    pub(crate) async fn ask_on(
        &self,
        lane: Priority,
        to: Member,
        request: Request,
        wait: Duration,
    ) -> Result<Reply, RejectReason> {
        let no_link = || RejectReason::NotNow { reason: format!("there is no link to {to}") };
        let mut call = self.pending.ask(to, usize::MAX).map_err(|_| no_link())?;
        let frame = encode(&Message::Ask { id: call.id, request });
        let sent = self.transport.send(to, Channel::Cluster, lane, frame).is_ok();
        let response = if sent { timeout(wait, &mut call.response).await.ok() } else { None };
        match response {
            Some(Ok(reply)) => reply.into_result(),
            Some(Err(_)) | None if sent => {
                Err(RejectReason::Unfinished { reason: format!("{to} did not respond in time") })
            }
            _ => Err(no_link()),
        }
    }

    /// Completes a request with a received response.
    pub(crate) fn on_response(&self, from: Member, id: u64, reply: Reply) {
        self.pending.on_response(from, id, reply);
    }

    /// Fails all requests to a peer whose link was lost.
    pub(crate) fn on_disconnect(&self, peer: Member) {
        self.pending.lost(peer);
    }
}
