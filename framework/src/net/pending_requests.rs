//! The table of pending requests to other nodes, used by every request-response protocol.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use duractor_journal::Member;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// A node's requests that await a response.
pub(crate) struct PendingRequests<T> {
    next: AtomicU64,
    waiting: Mutex<Waiting<T>>,
}

/// The peer and the response channel of each request, by request id.
type Waiting<T> = BTreeMap<u64, (Member, oneshot::Sender<T>)>;

/// A pending request. Dropping it removes it from the table.
pub(crate) struct PendingRequest<'a, T> {
    /// The id that the response must carry.
    pub(crate) id: u64,
    /// The response. Fails if the link to the peer is lost.
    pub(crate) response: oneshot::Receiver<T>,
    /// Whether other requests were pending when this one was made.
    pub(crate) has_company: bool,
    pending: &'a PendingRequests<T>,
}

impl<T> PendingRequests<T> {
    /// Creates a table whose ids start at `first`. It should be random, so that a response to an
    /// earlier run of this node is not mistaken for a current one.
    pub(crate) fn new(first: u64) -> Self {
        Self { next: AtomicU64::new(first), waiting: Mutex::default() }
    }

    /// Registers a request to a node; the caller sends it. Returns `Err` with the number of pending
    /// requests if `limit` is reached.
    pub(crate) fn ask(&self, to: Member, limit: usize) -> Result<PendingRequest<'_, T>, usize> {
        let (sender, response) = oneshot::channel();
        let id = self.next.fetch_add(1, Relaxed);
        let mut waiting = self.waiting.lock();
        if waiting.len() >= limit {
            return Err(waiting.len());
        }
        waiting.insert(id, (to, sender));
        let has_company = waiting.len() > 1;
        drop(waiting);
        Ok(PendingRequest { id, response, has_company, pending: self })
    }

    /// Completes a request. The response is ignored unless it comes from the node that was asked.
    pub(crate) fn on_response(&self, from: Member, id: u64, response: T) {
        let mut waiting = self.waiting.lock();
        if waiting.get(&id).is_some_and(|(asked, _)| *asked == from)
            && let Some((_, sender)) = waiting.remove(&id)
        {
            drop(waiting);
            // The requester may have stopped waiting.
            let _ = sender.send(response);
        }
    }

    /// Fails all requests to a peer whose link was lost.
    pub(crate) fn lost(&self, peer: Member) {
        let mut waiting = self.waiting.lock();
        let (failed, remaining): (Waiting<T>, _) =
            std::mem::take(&mut *waiting).into_iter().partition(|(_, (to, _))| *to == peer);
        *waiting = remaining;
        // Dropping the senders notifies the requesters, so do it outside the lock.
        drop(waiting);
        drop(failed);
    }
}

impl<T> Drop for PendingRequest<'_, T> {
    fn drop(&mut self) {
        self.pending.waiting.lock().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Member = Member::new(1, 1);
    const TWO: Member = Member::new(2, 1);

    #[test]
    fn response_is_accepted_only_from_the_asked_peer() {
        let pending = PendingRequests::new(7);
        let mut asked = pending.ask(ONE, 1).map_err(|_| ()).expect("below the limit");
        assert_eq!(asked.id, 7);
        assert_eq!(pending.ask(ONE, 1).err(), Some(1), "the limit is reached");
        pending.on_response(TWO, 7, "forged");
        assert!(asked.response.try_recv().is_err());
        pending.on_response(ONE, 7, "answer");
        assert_eq!(asked.response.try_recv(), Ok("answer"));
    }

    #[test]
    fn lost_peer_fails_requests_and_dropped_requests_are_removed() {
        let pending = PendingRequests::<()>::new(0);
        let mut one = pending.ask(ONE, 9).map_err(|_| ()).expect("below the limit");
        let two = pending.ask(TWO, 9).map_err(|_| ()).expect("below the limit");
        pending.lost(ONE);
        assert_eq!(one.response.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert_eq!(pending.waiting.lock().len(), 1);
        drop(two);
        assert!(pending.waiting.lock().is_empty());
    }
}
