//! The sender's side of ordered commands: one queue for each entity with unfinished tells.
//!
//! A queue keeps each `tell` until its result arrives. It sends them in *rounds*: a round has one
//! path to the owner and numbers its tells, and the owner's [sequencer](super::sequencer) accepts
//! them only in that order. A tell that is *returned* has had no effect and is sent again, before
//! all later ones. The path changes only when no tell is left on the old one. A tell with an
//! unknown outcome is never sent again.

mod behind;

use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use dashmap::DashMap;
use duractor_journal::{CommitStatus, EntityId, Member, ShardId};
use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task::unconstrained,
    time::{Instant, sleep},
};

pub(crate) use self::behind::Behind;
use super::{
    InboundCommand, MAX_WAITING, Outgoing, OwnedCommand, Router, TriedNodes,
    retry::BACKOFF,
    sequencer::{is_full, is_moving},
    wire::Place,
};
use crate::{
    entity::{envelope::RemoteReply, error::AskError},
    support::task::{AbortOnDrop, Backoff, deadline},
};

/// The time without a refusal after which the next one starts a new [`Recovery`].
const CALM: Duration = Duration::from_secs(1);
/// How long a queue that is being refused waits for the results of its other tells. An owner returns
/// them within about a second, so after this time their frames must have been lost.
const RESULT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long tells wait for a node that accepts them.
const OWNER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node that shuts down waits for its tells, which may be stashed, and how often it
/// checks.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
const FLUSH_INTERVAL: Duration = Duration::from_millis(5);

/// A check that must pass before each attempt to send a tell.
pub(crate) type Precondition =
    Box<dyn Fn() -> BoxFuture<'static, Result<(), AskError>> + Send + Sync>;

/// The responding node and its reply.
type Response = Result<(Member, Bytes), AskError>;
type Attempt = BoxFuture<'static, Response>;

/// A node's queues.
pub(super) struct TellQueues {
    /// The random number by which owners recognize this process.
    sender: u64,
    /// Used for lookups only. A queue lives as long as a task uses it.
    by_entity: DashMap<EntityId, Weak<TellQueue>>,
    /// The number of unfinished tells.
    unfinished: AtomicUsize,
    rounds: AtomicU64,
}

impl TellQueues {
    pub(super) fn new(sender: u64) -> Self {
        Self { sender, by_entity: DashMap::new(), unfinished: 0.into(), rounds: 1.into() }
    }
}

struct TellQueue {
    router: Arc<Router>,
    entity: EntityId,
    state: Mutex<State>,
    /// Notified when unsent tells have been sent or dropped.
    resumed: Notify,
}

struct State {
    /// The number of the next tell.
    told: u64,
    /// The tells that were returned, or wait behind one. If there are any, `is_retrying` is set.
    unsent: BTreeMap<u64, Tell>,
    /// The tasks that wait for the results of the round's tells.
    sent: BTreeMap<u64, AbortOnDrop>,
    round: u64,
    path: Path,
    /// The index of the round's next tell.
    next: u64,
    is_retrying: bool,
    recovery: Recovery,
}

/// The way to an entity's owner.
#[derive(Clone, Copy)]
enum Path {
    Unknown,
    Local,
    Direct(Member),
    Relayed(Member),
}

/// The state of a series of refusals and retries.
struct Recovery {
    backoff: Backoff,
    /// The most tells to send at the next retry, so that a full mailbox does not return them all.
    window: usize,
    tried: TriedNodes,
    /// The time of the latest refusal or retry.
    last: Instant,
    /// When an owner last responded.
    served: Instant,
    /// When the round began.
    begun: Instant,
}

impl Recovery {
    fn new(now: Instant) -> Self {
        let tried = TriedNodes::default();
        Self { backoff: BACKOFF, window: usize::MAX, tried, last: now, served: now, begun: now }
    }
}

struct Tell {
    command: OwnedCommand,
    precondition: Option<Precondition>,
    /// The index of its latest attempt.
    index: u64,
    _counted: Counted,
}

/// A guard that counts an unfinished tell.
struct Counted(Arc<Router>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.tells.unfinished.fetch_sub(1, Relaxed);
    }
}

impl Router {
    /// Sends a command after this node's earlier tells to its entity, and only logs its result.
    /// `limit` is the maximum number of unfinished tells for that entity.
    ///
    /// # Errors
    ///
    /// Fails if a limit is reached or the command is rejected at once. It has then had no effect.
    pub(crate) fn tell(
        self: &Arc<Self>,
        outgoing: &Outgoing<'_>,
        limit: usize,
        precondition: Option<Precondition>,
    ) -> Result<(), AskError> {
        // The caller may have no runtime, or one that ends before the result arrives.
        let _runtime = self.runtime.enter();
        let tell =
            Tell { _counted: self.count()?, command: outgoing.into(), precondition, index: 0 };
        let queue = self.queue(outgoing.entity);
        let state = &mut *queue.state.lock();
        let waiting = state.unsent.len() + state.sent.len();
        if waiting >= limit.min(MAX_WAITING / 2) {
            return Err(AskError::Busy { entity: queue.entity.clone(), waiting });
        }
        let number = state.told;
        state.told += 1;
        if !state.unsent.is_empty() {
            state.unsent.insert(number, tell);
            return Ok(());
        }
        if state.sent.is_empty() {
            let path = queue.find_owner(&mut TriedNodes::default());
            queue.begin_round(state, path);
        }
        match queue.send(state, number, tell) {
            Some((tell, Err(error)))
                if !is_moving(&error) && error.commit_status() == CommitStatus::None =>
            {
                if is_full(&error) {
                    state.next = tell.index;
                }
                return Err(error);
            }
            Some((tell, response)) => queue.settle(state, number, tell, response),
            None => {}
        }
        Ok(())
    }

    /// Waits until this node's tells have finished, for at most [`FLUSH_TIMEOUT`].
    pub(crate) async fn flush(&self) {
        let until = deadline(FLUSH_TIMEOUT);
        while self.tells.unfinished.load(Relaxed) > 0 && Instant::now() < until {
            sleep(FLUSH_INTERVAL).await;
        }
    }

    /// Reserves capacity for a tell. Their senders get no backpressure from an unavailable cluster,
    /// and would otherwise exhaust memory.
    fn count(self: &Arc<Self>) -> Result<Counted, AskError> {
        let open = self.tells.unfinished.fetch_add(1, Relaxed);
        let counted = Counted(self.clone());
        if open < MAX_WAITING { Ok(counted) } else { Err(AskError::NodeBusy { open: open as u64 }) }
    }

    fn queue(self: &Arc<Self>, entity: &EntityId) -> Arc<TellQueue> {
        let mut entry = self.tells.by_entity.entry(entity.clone()).or_default();
        if !planted!(TellOvertakes)
            && let Some(queue) = entry.upgrade()
        {
            return queue;
        }
        let state = Mutex::new(State {
            told: 0,
            unsent: BTreeMap::new(),
            sent: BTreeMap::new(),
            round: 0,
            path: Path::Unknown,
            next: 0,
            is_retrying: false,
            recovery: Recovery::new(Instant::now()),
        });
        let (router, entity) = (self.clone(), entity.clone());
        let queue = Arc::new(TellQueue { router, entity, state, resumed: Notify::new() });
        *entry = Arc::downgrade(&queue);
        queue
    }
}

impl Drop for TellQueue {
    fn drop(&mut self) {
        self.router.tells.by_entity.remove_if(&self.entity, |_, queue| queue.strong_count() == 0);
    }
}

impl TellQueue {
    fn shard(&self) -> ShardId {
        self.router.map.of(&self.entity)
    }

    fn find_owner(&self, tried: &mut TriedNodes) -> Path {
        let shard = self.shard();
        let believed = match self.router.host.get().map(|host| host.check_owner(shard)) {
            Some(Ok(())) => return Path::Local,
            Some(Err(AskError::NotOwner { leader, .. })) => leader,
            _ => None,
        };
        self.router.target(shard, [None, believed], tried).map_or(Path::Unknown, Path::Direct)
    }

    /// Like [`find_owner`](Self::find_owner), but avoids a missing link and records the choice.
    fn find_next_path(&self, tried: &mut TriedNodes) -> Path {
        let (path, before) = (self.find_owner(tried), tried.last);
        let Path::Direct(to) = path else { return path };
        tried.note(to);
        let relay = self.router.choose_relay(to, before, tried);
        relay.inspect(|relay| tried.note(*relay)).map_or(path, Path::Relayed)
    }

    fn begin_round(&self, state: &mut State, path: Path) {
        state.round = self.router.tells.rounds.fetch_add(1, Relaxed);
        (state.path, state.next, state.recovery.begun) = (path, 0, Instant::now());
    }

    /// Starts an attempt at the round's next place. One on another node is sent by its first poll.
    fn attempt(&self, state: &State, command: &OwnedCommand, until: Instant) -> Attempt {
        let (router, command) = (self.router.clone(), command.clone());
        let (sender, is_tell) = (router.tells.sender, command.options.is_tell());
        let place = Place { sender, round: state.round, index: state.next, is_tell };
        match (state.path, self.router.host.get()) {
            (Path::Direct(to) | Path::Relayed(to), _) => {
                let pass_on = matches!(state.path, Path::Relayed(_));
                Box::pin(async move {
                    Ok((
                        to,
                        router.ask(to, &command.outgoing(), pass_on, Some(place), until).await?,
                    ))
                })
            }
            (Path::Local, Some(host)) => {
                let OwnedCommand { entity, command, version, payload, options } = command;
                let (reply, response) = RemoteReply::channel(entity.clone());
                let inbound = InboundCommand { entity, command, version, payload, options, reply };
                router.admit(&**host, place, inbound);
                let entity = self.entity.clone();
                Box::pin(async move {
                    Ok((router.me(), response.await.map_err(|_| AskError::Lost { entity })??))
                })
            }
            _ => {
                let error = AskError::NotOwner { shard: self.shard(), leader: None };
                Box::pin(std::future::ready(Err(error)))
            }
        }
    }

    /// Sends a tell. If its result is known at once, returns both for the caller to settle.
    fn send(
        self: &Arc<Self>,
        state: &mut State,
        number: u64,
        mut tell: Tell,
    ) -> Option<(Tell, Response)> {
        tell.index = state.next;
        if let Some(mut check) = tell.precondition.as_ref().map(|check| check()) {
            let verdict = unconstrained(&mut check).now_or_never().unwrap_or_else(|| {
                self.router.runtime.spawn(check.map(drop).boxed());
                Err(AskError::unavailable(self.shard(), "the command has not been checked yet"))
            });
            if let Err(error) = verdict {
                return Some((tell, Err(error)));
            }
        }
        let mut attempt = self.attempt(state, &tell.command, deadline(Duration::MAX));
        state.next += 1;
        if let Some(response) = unconstrained(&mut attempt).now_or_never() {
            return Some((tell, response));
        }
        let queue = self.clone();
        let wait = async move {
            let response = attempt.await;
            let state = &mut *queue.state.lock();
            if state.sent.remove(&number).is_some() {
                queue.settle(state, number, tell, response);
            }
        };
        state.sent.insert(number, AbortOnDrop::new(&self.router.runtime.spawn(wait.boxed())));
        None
    }

    /// Finishes a tell, or queues it again if it was returned.
    fn settle(self: &Arc<Self>, state: &mut State, number: u64, tell: Tell, response: Response) {
        match response {
            Err(error) if is_moving(&error) || is_full(&error) => {
                state.next = state.next.min(tell.index);
                state.unsent.insert(number, tell);
                self.refused(state, &error);
            }
            Err(error) => {
                let (entity, command) = (&self.entity, tell.command.command.as_str());
                tracing::warn!(%entity, command, %error, "command sent with `tell` failed");
            }
            Ok(_) => {
                state.recovery.backoff = BACKOFF;
                self.served(state);
            }
        }
    }

    fn served(&self, state: &mut State) {
        state.recovery.served = Instant::now();
        if let Path::Direct(to) = state.path {
            self.router.learn(self.shard(), Some(to));
        }
    }

    /// Records that a command was not accepted, and makes sure that a task resumes the queue.
    fn refused(self: &Arc<Self>, state: &mut State, error: &AskError) {
        let now = Instant::now();
        if now > mem::replace(&mut state.recovery.last, now) + CALM {
            state.recovery = Recovery::new(now);
        }
        match error {
            AskError::NotOwner { leader, .. } => self.router.learn(self.shard(), *leader),
            AskError::Busy { waiting, .. } => {
                state.recovery.window = (*waiting).max(1);
                self.served(state);
            }
            error if is_full(error) => self.served(state),
            _ => {}
        }
        if !mem::replace(&mut state.is_retrying, true) {
            let (queue, mut delay) = (self.clone(), Some(state.recovery.backoff.advance()));
            let retry = async move {
                while let Some(after) = delay {
                    sleep(after).await;
                    delay = queue.resume();
                    queue.resumed.notify_waiters();
                }
            };
            self.router.runtime.spawn(retry.boxed());
        }
    }

    /// Sends the unsent tells if that is possible now. Returns the delay before the next call,
    /// unless none is left.
    fn resume(self: &Arc<Self>) -> Option<Duration> {
        let state = &mut *self.state.lock();
        let now = Instant::now();
        state.recovery.last = now;
        let Recovery { served, begun, .. } = state.recovery;
        if now > served.max(begun) + RESULT_TIMEOUT {
            self.abandon(mem::take(&mut state.sent).len(), "their results did not arrive");
        }
        if now > served + OWNER_TIMEOUT || self.router.host.get().is_some_and(|it| it.is_closed()) {
            self.abandon(mem::take(&mut state.unsent).len(), "no owner accepted them");
        }
        if state.sent.is_empty() && !state.unsent.is_empty() {
            let path = self.find_next_path(&mut state.recovery.tried);
            self.begin_round(state, path);
        }
        // Later tells that are still on their way will be returned too. Earlier ones may be
        // stashed.
        let mut window = state.recovery.window;
        while window > 0
            && let Some(first) = state.unsent.first_entry()
            && state.sent.last_key_value().is_none_or(|(last, _)| last < first.key())
        {
            window -= 1;
            let (number, tell) = first.remove_entry();
            if let Some((tell, response)) = self.send(state, number, tell) {
                self.settle(state, number, tell, response);
            }
            if state.unsent.contains_key(&number) {
                break;
            }
        }
        state.is_retrying = !state.unsent.is_empty();
        state.is_retrying.then(|| state.recovery.backoff.advance())
    }

    fn abandon(&self, commands: usize, reason: &str) {
        if commands > 0 {
            let entity = &self.entity;
            tracing::warn!(%entity, commands, reason, "gave up on commands sent with `tell`");
        }
    }
}

#[cfg(test)]
mod tests {
    use duractor_journal::transport::NoPeers;

    use super::*;
    use crate::net::mock_transport::ME;

    /// A loop that sends commands to a leaderless shard must not exhaust memory.
    #[tokio::test]
    async fn fire_and_forget_commands_are_bounded() {
        let router = Router::for_test(Arc::new(NoPeers(ME)));
        let mut open: Vec<_> = (0..MAX_WAITING).map(|_| router.count().expect("room")).collect();
        assert!(matches!(router.count(), Err(AskError::NodeBusy { .. })));
        open.pop();
        assert!(router.count().is_ok());
    }
}
