//! Asks that follow their sender's unfinished tells.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use duractor_journal::wait::Boxed;
use tokio::time::{Instant, timeout_at};

use super::{
    super::{Outgoing, OwnedCommand, Router, sequencer::is_moving},
    Attempt, Response, TellQueue,
};
use crate::{entity::error::AskError, support::task::until};

impl Router {
    /// Returns the means to send an ask after this node's unfinished tells to its entity, if there
    /// are any. If this node runs the entity, the command is normally enqueued immediately.
    pub(crate) fn behind(&self, outgoing: &Outgoing<'_>, until: Instant) -> Option<Box<Behind>> {
        if self.tells.unfinished.load(Relaxed) == 0 {
            return None;
        }
        let queue = self.tells.by_entity.get(outgoing.entity)?.upgrade()?;
        let (told, command) = (queue.state.lock().told, OwnedCommand::from(outgoing));
        let first = match queue.follow(told, &command, until) {
            Some(None) => return None,
            first => first.flatten(),
        };
        Some(Box::new(Behind { queue, told, command, until, first }))
    }
}

impl TellQueue {
    /// Starts an attempt behind the first `told` tells. Returns `None` while one of them is unsent,
    /// and `Some(None)` if all have finished.
    fn follow(&self, told: u64, command: &OwnedCommand, until: Instant) -> Option<Option<Attempt>> {
        let state = self.state.lock();
        if state.unsent.range(..told).next().is_some() {
            return None;
        }
        Some(state.sent.range(..told).next().map(|_| self.attempt(&state, command, until)))
    }
}

/// An ask that must not overtake the tells that were unfinished when it was made.
pub(crate) struct Behind {
    queue: Arc<TellQueue>,
    /// The number of the first later tell.
    told: u64,
    command: OwnedCommand,
    until: Instant,
    first: Option<Attempt>,
}

impl Behind {
    /// Makes an attempt on the path of those tells. Returns `None` once they have all finished, and
    /// the ask can take any route.
    #[inline(never)]
    pub(crate) fn attempt(&mut self) -> Boxed<'_, Option<Response>> {
        let first = self.first.take();
        let (queue, told, command, deadline) = (&self.queue, self.told, &self.command, self.until);
        Boxed::new(async move {
            let attempt = match first {
                Some(first) => first,
                None => {
                    let next = until(&queue.resumed, || queue.follow(told, command, deadline));
                    let Ok(next) = timeout_at(deadline, next).await else {
                        let reason = "earlier commands sent with `tell` have not been accepted yet";
                        return Some(Err(AskError::unavailable(queue.shard(), reason)));
                    };
                    next?
                }
            };
            let Ok(response) = timeout_at(deadline, attempt).await else {
                return Some(Err(AskError::Timeout { entity: queue.entity.clone() }));
            };
            match &response {
                Ok(_) => queue.served(&mut queue.state.lock()),
                Err(error) if is_moving(error) => queue.refused(&mut queue.state.lock(), error),
                Err(_) => {}
            }
            Some(response)
        })
    }
}
