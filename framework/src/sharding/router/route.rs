//! Routing of one command to its shard's owner: which node to try next, and when.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::{CommitStatus, Member, ShardId, wait::Boxed};
use tokio::time::{Instant, sleep};

use super::{Next, Outgoing, RetryState, Router, TriedNodes};
use crate::{
    codec::command::{Command, decode_reply},
    entity::error::AskError,
};

/// The routing state of one command.
pub(crate) struct Route {
    /// `None` on a node without a cluster.
    router: Option<Arc<Router>>,
    shard: ShardId,
    deadline: Instant,
    /// The deadline of the next attempt.
    attempt_deadline: Instant,
    retry_state: RetryState,
    /// The nodes tried so far.
    tried: TriedNodes,
    /// The leader named by the node that was tried last.
    named: Option<Member>,
    /// Whether to try the named leader even if it was tried before, because it may have just become
    /// the leader.
    follow: bool,
    /// The share by which delays are shortened, so that callers do not retry in step.
    jitter: f32,
}

impl Route {
    /// Creates the state before the first attempt. `repeatable` means that a retry is safe even if
    /// an earlier attempt took effect.
    pub(crate) fn new(
        router: Option<Arc<Router>>,
        shard: ShardId,
        repeatable: bool,
        deadline: Instant,
    ) -> Self {
        let retry_state = RetryState::new(shard, repeatable);
        let tried = TriedNodes::default();
        let attempt_deadline = deadline;
        Self {
            router,
            shard,
            deadline,
            attempt_deadline,
            retry_state,
            tried,
            named: None,
            follow: false,
            jitter: 0.0,
        }
    }

    /// Returns the shard of the next attempt.
    pub(crate) fn shard(&self) -> ShardId {
        self.shard
    }

    /// Sets the shard of the next attempt, which a split may have changed.
    pub(crate) fn set_shard(&mut self, shard: ShardId) {
        self.shard = shard;
    }

    /// Returns whether an unacknowledged attempt may have taken effect, or may still do so.
    pub(crate) fn unknown(&self) -> bool {
        self.retry_state.unknown
    }

    /// Makes the next attempts time out before the command does.
    pub(crate) fn limit_attempt(&mut self, deadline: Instant) {
        self.attempt_deadline = self.deadline.min(deadline);
    }

    /// Records an attempt on this node.
    pub(crate) fn try_local(&mut self) {
        self.tried.last = self.router.as_ref().map(|router| router.me());
    }

    /// Makes an attempt on another node: the named leader, the `believed` leader, or any peer.
    /// Returns the responding node and its reply.
    #[inline(never)]
    pub(crate) fn try_remote<'f>(
        &'f mut self,
        outgoing: &'f Outgoing<'f>,
        believed: Option<Member>,
    ) -> Boxed<'f, Result<(Member, Bytes), AskError>> {
        Boxed::new(async move {
            let no_owner = AskError::NotOwner { shard: self.shard, leader: None };
            let Some(router) = &self.router else { return Err(no_owner) };
            let named = self.named.take();
            let followed = named.filter(|named| self.follow && *named != router.me());
            let hints = [named, believed];
            let target = followed.or_else(|| router.target(self.shard, hints, &mut self.tried));
            let Some(to) = target else {
                self.tried.last = None;
                return Err(no_owner);
            };
            let before = self.tried.last;
            self.tried.note(to);
            let mut result = router.ask(to, outgoing, false, None, self.attempt_deadline).await;
            // An unavailable node did not execute the command, so relaying it is safe.
            let relay = match &result {
                Err(AskError::Unavailable { .. }) => {
                    router.choose_relay(to, before, &mut self.tried)
                }
                _ => None,
            };
            if let Some(relay) = relay {
                self.tried.note(relay);
                result = router.ask(relay, outgoing, true, None, self.attempt_deadline).await;
            }
            // The hash takes no entropy from the environment.
            let jitter = || f32::from(outgoing.entity.hash64() as u8) / 512.0;
            let reply = result.inspect_err(|_| self.jitter = jitter())?;
            // The leader behind a relay is unknown, and may differ from the believed one.
            router.learn(self.shard, relay.is_none().then_some(to));
            Ok((relay.unwrap_or(to), reply))
        })
    }

    /// Like [`try_remote`](Self::try_remote), but decodes the command's reply.
    pub(crate) async fn ask<C: Command>(
        &mut self,
        outgoing: &Outgoing<'_>,
        believed: Option<Member>,
    ) -> Result<C::Reply, AskError> {
        decode_remote_reply::<C>(self.try_remote(outgoing, believed).await?)
    }

    /// Handles a failed attempt. Returns `Ok` when the next attempt is due, or the final error for
    /// the caller. `closed` returns why this node no longer accepts commands, if that is so.
    pub(crate) async fn failed(
        &mut self,
        error: AskError,
        closed: impl FnOnce() -> Option<AskError>,
    ) -> Result<(), AskError> {
        let after = self.retry_delay(error, closed())?;
        if !after.is_zero() {
            sleep(after).await;
        }
        Ok(())
    }

    /// Records a failed attempt and returns the delay before the next one.
    fn retry_delay(
        &mut self,
        error: AskError,
        closed: Option<AskError>,
    ) -> Result<std::time::Duration, AskError> {
        let (at, after) = match self.retry_state.failed(self.tried.last, error.clone()) {
            Next::Failed(error) => return Err(error),
            Next::Again { at, after } => (at, after.mul_f32(1.0 - self.jitter)),
        };
        if let Some(closed) = closed {
            return Err(self.retry_state.last(closed));
        }
        if Instant::now() + after >= self.deadline {
            return Err(self.retry_state.last(error));
        }
        (self.named, self.follow) = (at, after.is_zero());
        if let Some(router) = &self.router {
            router.learn(self.shard, at);
        }
        Ok(after)
    }
}

/// Decodes the reply that a node has sent.
pub(crate) fn decode_remote_reply<C: Command>(
    (node, reply): (Member, Bytes),
) -> Result<C::Reply, AskError> {
    decode_reply::<C>(&reply).map_err(|error| AskError::Remote {
        node,
        error: error.to_string(),
        effect: CommitStatus::Unknown,
        may_pass: false,
    })
}
