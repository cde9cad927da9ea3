//! The cluster leader, which is the owner of shard 0, and leader-only work.
//!
//! At most one node leads at a time. It relies on the same lease under which it owns the shard's
//! entities: a leader that loses contact with a quorum steps down before another is elected,
//! provided that clocks run at the same rate and no process is paused. Anything that must hold
//! without those assumptions needs the fencing token.
//!
//! | Module | Contents |
//! |---|---|
//! | `error` | the leader's identity and the error type |
//! | `handlers` | the leader-only handlers, by name |
//! | `wire`, `forward` | forwarding of calls to the leader |
//! | this module | [`Leader`], the public handle |

mod error;
mod forward;
mod handlers;
mod wire;

#[cfg(feature = "fuzzing")]
pub(crate) use self::wire::any_bytes;

use std::{
    future::Future,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{CommitStatus, Member, ShardId, Term};
use futures_util::{
    Stream, StreamExt,
    future::BoxFuture,
    stream::{BoxStream, unfold},
};
use tokio::time::{Instant, sleep, timeout_at};

use self::{
    forward::{Host, Links},
    handlers::Handlers,
};
use crate::{
    cluster::Cluster,
    codec::command::{Command, decode_reply},
    runtime::{
        error::NodeError,
        node_context::{NodeContext, OwnershipGuard},
        service::{Declarations, Service, Startup},
    },
    sharding::ownership::ShardOwnership,
    support::task::deadline,
};

pub use error::{LeaderError, LeaderInfo};
pub use forward::Forward;
pub use handlers::{LeaderCall, Leadership};

/// The shard whose owner is the cluster leader.
const SYSTEM_SHARD: ShardId = ShardId(0);
/// The member id of a node without a cluster.
const STANDALONE_MEMBER: Member = Member::new(1, 1);
/// The delay between attempts to reach the leader.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// This node's handle to the cluster leader. A node without a cluster is its own leader.
///
/// Created by [`Node::leader`](crate::Node::leader). Cheap to clone.
#[derive(Clone)]
pub struct Leader {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<NodeContext>,
    cluster: Option<Cluster>,
    handlers: Handlers,
    forward: Option<Arc<dyn Forward>>,
    /// Serves calls from other nodes for as long as it lives.
    _links: Option<Arc<Links>>,
    me: Weak<Inner>,
}

#[derive(Default)]
pub(crate) struct LeaderService {
    pub(crate) forward: Option<Arc<dyn Forward>>,
    handlers: Handlers,
    /// The first error from adding a handler.
    error: Option<NodeError>,
    leader: Option<Leader>,
}

impl LeaderService {
    pub(crate) fn add<C, F>(&mut self, handler: impl Fn(Leadership, C) -> F + Send + Sync + 'static)
    where
        C: Command,
        F: Future<Output = C::Reply> + Send + 'static,
    {
        if let Err(error) = self.handlers.add(handler) {
            self.error.get_or_insert(error);
        }
    }

    pub(crate) fn leader(&self) -> &Leader {
        self.leader.as_ref().expect("the node has started")
    }
}

impl Service for LeaderService {
    fn check(&mut self, _: &Declarations) -> Result<(), NodeError> {
        self.error.take().map_or(Ok(()), Err)
    }

    fn attach(&mut self, node: &Startup) {
        let links = node.transport.clone().map(|it| Links::start(it, &node.shared.env));
        let by_links = links.clone().map(|links| links as Arc<dyn Forward>);
        let inner = Arc::new_cyclic(|me: &Weak<Inner>| Inner {
            shared: node.shared.clone(),
            cluster: node.cluster.clone(),
            handlers: std::mem::take(&mut self.handlers),
            forward: self.forward.take().or(by_links),
            _links: links.clone(),
            me: me.clone(),
        });
        if let Some(links) = links {
            let host: Arc<dyn Host> = inner.clone();
            links.host(Arc::downgrade(&host));
        }
        self.leader = Some(Leader { inner });
    }
}

impl Leader {
    /// Returns whether this node is currently the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.inner.token().is_some()
    }

    /// Returns the current leader as known to this node, or `None` if no leader is known.
    #[must_use]
    pub fn current(&self) -> Option<LeaderInfo> {
        self.inner.current()
    }

    /// Returns a stream that yields the current leader and then each change that this node learns
    /// of. Rapid changes may be coalesced. The stream ends when the node shuts down.
    pub fn changes(&self) -> impl Stream<Item = Option<LeaderInfo>> + Send + 'static {
        let inner = self.inner.clone();
        let changes = unfold((inner, None), |(inner, last)| async move {
            let shared = inner.shared.clone();
            let now = tokio::select! {
                biased;
                () = shared.status.closing() => return None,
                now = inner.differs_from(last) => now,
            };
            Some((now.clone(), (inner, Some(now))))
        });
        let changes: BoxStream<'static, _> = changes.boxed();
        changes
    }

    /// Runs `work` on this node if it is the leader. If the node loses leadership, the work is
    /// dropped at its next `await`, and a leadership transfer waits for that.
    ///
    /// # Errors
    ///
    /// - [`LeaderError::NotLeader`] if this node is not the leader. The work was not started.
    /// - [`LeaderError::LeadershipLost`] if the work was dropped before it completed.
    pub async fn run_if_leader<F: Future>(
        &self,
        work: impl FnOnce(Leadership) -> F,
    ) -> Result<F::Output, LeaderError> {
        let started = self.inner.begin(|leadership| Ok(work(leadership)))?;
        started.run().await
    }

    /// Calls this command's handler on this node, without forwarding. This is for callers that
    /// contact the leader themselves, for example at the address in the error.
    ///
    /// # Errors
    ///
    /// Returns [`LeaderError::NotLeader`] if this node is not the leader. For any error,
    /// [`LeaderError::commit_status`] reports whether the handler may have been called.
    pub async fn call<C: Command>(&self, command: C) -> Result<C::Reply, LeaderError> {
        let reply = self.handle(encoded(&command)?).await?;
        decode_reply::<C>(&reply).map_err(LeaderError::reply::<C>)
    }

    /// Calls this command's handler on the leader, on whichever node that is, and returns its
    /// reply. While there is no leader, or the call reaches a node that is not the leader, it is
    /// retried until `timeout` expires.
    ///
    /// The handler is called at most once. An error may leave it unknown whether it was called.
    ///
    /// # Errors
    ///
    /// - [`LeaderError::NotLeader`] or [`LeaderError::Unreachable`] if no leader could be reached
    ///   in time, or the link was lost during the call.
    /// - [`LeaderError::Timeout`] if the leader did not reply in time.
    /// - [`LeaderError::LeadershipLost`] if the leader was deposed during the call.
    /// - [`LeaderError::UnknownHandler`] if the leader has no handler for the command.
    /// - [`LeaderError::Failed`] if the handler panicked.
    ///
    /// See [`LeaderError`] for the other variants. [`LeaderError::commit_status`] reports whether
    /// the handler may have been called.
    pub async fn forward<C: Command>(
        &self,
        command: C,
        timeout: Duration,
    ) -> Result<C::Reply, LeaderError> {
        let until = deadline(timeout);
        let call = encoded(&command)?;
        let mut last = LeaderError::NotLeader { leader: None };
        while Instant::now() < until {
            if self.inner.shared.status.closed_error().is_some() {
                return Err(LeaderError::ShuttingDown);
            }
            match self.inner.attempt(call.clone(), until).await {
                Ok(reply) => {
                    return decode_reply::<C>(&reply).map_err(LeaderError::reply::<C>);
                }
                Err(
                    retryable @ (LeaderError::NotLeader { .. }
                    | LeaderError::Unreachable { effect: CommitStatus::None, .. }),
                ) => last = retryable,
                Err(error) if planted!(LeaderAskedAgain) => last = error,
                Err(error) => return Err(error),
            }
            sleep(RETRY_DELAY).await;
        }
        Err(last)
    }

    /// Handles a call that arrived through an application's own [`Forward`] implementation. The
    /// forwarder must return the result to the caller.
    ///
    /// # Errors
    ///
    /// Returns [`LeaderError::NotLeader`] if this node is not the leader. For any error,
    /// [`LeaderError::commit_status`] reports whether the handler may have been called.
    pub async fn handle(&self, call: LeaderCall) -> Result<Bytes, LeaderError> {
        self.inner.handle(call).await
    }
}

fn encoded<C: Command>(command: &C) -> Result<LeaderCall, LeaderError> {
    let (version, payload) = command.encode_oldest()?;
    Ok(LeaderCall { name: C::NAME.to_owned(), version, payload })
}

/// Work started under a leadership.
struct LeaderWork<F> {
    shared: Arc<NodeContext>,
    token: Term,
    work: F,
    _client_node: OwnershipGuard,
}

impl<F: Future> LeaderWork<F> {
    async fn run(self) -> Result<F::Output, LeaderError> {
        let Some(shard) = self.shared.shard(SYSTEM_SHARD) else {
            return Err(LeaderError::ShuttingDown);
        };
        tokio::select! {
            biased;
            () = self.shared.lost(&shard.hold, self.token), if !planted!(LeaderGoesOn) => {
                Err(LeaderError::LeadershipLost)
            }
            done = self.work => Ok(done),
        }
    }
}

impl Inner {
    fn hold(&self) -> Option<&ShardOwnership> {
        let hold = &self.shared.shard(SYSTEM_SHARD)?.hold;
        self.shared.end_epoch_after_suspend(hold);
        Some(hold)
    }

    fn token(&self) -> Option<Term> {
        self.shared.status.check_open().ok()?;
        self.hold()?.exclusive_epoch().filter(|_| self.shared.admission.is_active())
    }

    fn me(&self) -> Member {
        self.shared.router.as_ref().map_or(STANDALONE_MEMBER, |router| router.me())
    }

    fn current(&self) -> Option<LeaderInfo> {
        let hold = self.hold().filter(|_| self.shared.admission.is_active())?;
        // The router's last known owner may be long outdated, so only nodes without a replica of
        // the shard use it.
        let elsewhere = || {
            let router = self.shared.router.as_ref();
            router.filter(|_| !self.shared.journal.has_replica(SYSTEM_SHARD))?.known(SYSTEM_SHARD)
        };
        let other = || self.shared.mirror.leader(|| hold.known_leader().or_else(elsewhere));
        let member = if hold.exclusive_epoch().is_some() { Some(self.me()) } else { other() }?;
        let address = self
            .cluster
            .as_ref()
            .and_then(|cluster| Some(cluster.state().members.get(&member)?.address.clone()));
        Some(LeaderInfo { member, address })
    }

    async fn differs_from(&self, last: Option<Option<LeaderInfo>>) -> Option<LeaderInfo> {
        let Some(hold) = self.hold() else { return std::future::pending().await };
        let changed = || Some(self.current()).filter(|now| Some(now) != last.as_ref());
        tokio::select! {
            biased;
            leader = hold.until(changed) => leader,
            leader = crate::support::task::until(&self.shared.mirror.leader_changed, changed) => leader,
        }
    }

    fn begin<F>(
        &self,
        work: impl FnOnce(Leadership) -> Result<F, LeaderError>,
    ) -> Result<LeaderWork<F>, LeaderError> {
        let not_leader = || LeaderError::NotLeader { leader: self.current() };
        let token = self.token().ok_or_else(not_leader)?;
        let client_node = OwnershipGuard::enter(&self.shared, SYSTEM_SHARD);
        // A handoff ends the ownership epoch and then counts the ownership guards, so check again.
        if self.token() != Some(token) {
            return Err(not_leader());
        }
        let work = work(Leadership { token: self.shared.token_epoch(token).0 })?;
        Ok(LeaderWork { shared: self.shared.clone(), token, work, _client_node: client_node })
    }

    /// Makes one attempt, either locally or at the current leader.
    async fn attempt(&self, call: LeaderCall, until: Instant) -> Result<Bytes, LeaderError> {
        if self.token().is_some() {
            let handled = timeout_at(until, self.handle(call)).await;
            return handled.unwrap_or(Err(LeaderError::Timeout));
        }
        let leader = self.current().filter(|leader| leader.member != self.me());
        match (leader, &self.forward) {
            (Some(leader), Some(forward)) => {
                let left = until.saturating_duration_since(Instant::now());
                forward.forward(leader, call, left).await
            }
            (leader, _) => Err(LeaderError::NotLeader { leader }),
        }
    }
}

impl Host for Inner {
    fn handle(&self, call: LeaderCall) -> BoxFuture<'static, Result<Bytes, LeaderError>> {
        let started = self.begin(|leadership| self.handlers.begin(leadership, call));
        // Keep the node's components alive for as long as the work runs.
        let inner = self.me.upgrade();
        Box::pin(async move {
            let _inner = inner;
            started?.run().await?
        })
    }
}
