//! Routing of one command to its shard's owner: which node to try next, and when.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::{Effect, Member, ShardId, wait::Boxed};
use tokio::time::{Instant, sleep};

use super::{Asked, Next, Outgoing, Router, Trail};
use crate::{
    codec::command::{Command, decode_reply},
    entity::error::AskError,
};

/// The routing state of one command.
pub(crate) struct Way {
    /// `None` on a node without a cluster.
    router: Option<Arc<Router>>,
    shard: ShardId,
    deadline: Instant,
    trail: Trail,
    /// The nodes tried so far.
    asked: Asked,
    /// The leader named by the node that was tried last.
    named: Option<Member>,
    /// Whether to try the named leader even if it was tried before, because it may have just become
    /// the leader.
    follow: bool,
}

impl Way {
    /// Creates the state before the first attempt. `repeatable` means that a retry is safe even if
    /// an earlier attempt took effect.
    pub(crate) fn new(
        router: Option<Arc<Router>>,
        shard: ShardId,
        repeatable: bool,
        deadline: Instant,
    ) -> Self {
        let (trail, asked) = (Trail::new(shard, repeatable), Asked::default());
        Self { router, shard, deadline, trail, asked, named: None, follow: false }
    }

    /// Returns whether an unacknowledged attempt may have taken effect, or may still do so.
    pub(crate) fn unknown(&self) -> bool {
        self.trail.unknown
    }

    /// Records an attempt on this node.
    pub(crate) fn here(&mut self) {
        self.asked.last = self.router.as_ref().map(|router| router.me());
    }

    /// Makes an attempt on another node: the named leader, the `believed` leader, or any peer.
    /// Returns the responding node and its reply.
    #[inline(never)]
    pub(crate) fn there<'f>(
        &'f mut self,
        outgoing: &'f Outgoing<'f>,
        believed: Option<Member>,
    ) -> Boxed<'f, Result<(Member, Bytes), AskError>> {
        Boxed::new(self.there_inner(outgoing, believed))
    }

    async fn there_inner(
        &mut self,
        outgoing: &Outgoing<'_>,
        believed: Option<Member>,
    ) -> Result<(Member, Bytes), AskError> {
        let nobody = AskError::NotOwner { shard: self.shard, leader: None };
        let Some(router) = &self.router else { return Err(nobody) };
        let named = self.named.take();
        let followed = named.filter(|named| self.follow && *named != router.me());
        let hints = [named, believed];
        let target = followed.or_else(|| router.target(self.shard, hints, &mut self.asked));
        let Some(to) = target else {
            self.asked.last = None;
            return Err(nobody);
        };
        let before = self.asked.last;
        self.asked.note(to);
        let mut answer = router.ask(to, outgoing, false, self.deadline).await;
        // An unavailable node did not execute the command, so relaying it is safe.
        let third = match &answer {
            Err(AskError::Unavailable { .. }) => router.detour(to, before, &mut self.asked),
            _ => None,
        };
        if let Some(third) = third {
            self.asked.note(third);
            answer = router.ask(third, outgoing, true, self.deadline).await;
        }
        let reply = answer?;
        // The leader behind a relay is unknown, and may differ from the believed one.
        router.learn(self.shard, third.is_none().then_some(to));
        Ok((third.unwrap_or(to), reply))
    }

    /// Like [`there`](Self::there), but decodes the command's reply.
    pub(crate) async fn ask<C: Command>(
        &mut self,
        outgoing: &Outgoing<'_>,
        believed: Option<Member>,
    ) -> Result<C::Reply, AskError> {
        let (node, reply) = self.there(outgoing, believed).await?;
        decode_reply::<C>(&reply).map_err(|error| AskError::Remote {
            node,
            error: error.to_string(),
            effect: Effect::Unknown,
            may_pass: false,
        })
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
        let (at, after) = match self.trail.failed(self.asked.last, error.clone()) {
            Next::Failed(error) => return Err(error),
            Next::Again { at, after } => (at, after),
        };
        if let Some(closed) = closed {
            return Err(self.trail.last(closed));
        }
        if Instant::now() + after >= self.deadline {
            return Err(self.trail.last(error));
        }
        (self.named, self.follow) = (at, after.is_zero());
        if let Some(router) = &self.router {
            router.learn(self.shard, at);
        }
        Ok(after)
    }
}
