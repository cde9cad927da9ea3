//! Registering a node, and acquiring, renewing, transferring and splitting its leases.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use duractor::config::backend::{Candidacy, Lease, Leases, LiveNode};
use duractor_journal::{
    EntityId, Journal, JournalError, Member, ShardId, ShardMap, Term, wait::until,
};
use futures_util::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, sleep_until, timeout_at},
};

use crate::{
    database::{FIRST, Failure, PolledShard, Renewed, Use},
    history,
    row::end_of,
    session::{Session, ShardView},
    split,
};

/// The number of renewals within the length of a lease.
const RENEWALS: u32 = 6;
/// The shortest time between two polls, for every 64 shards that a poll reads.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct LeaseManager {
    session: Arc<Session>,
    /// Dropping the journal stops the session.
    journal: Weak<dyn Journal>,
    /// Orders the polls and the changes of leases, so that an older result never replaces a newer
    /// one.
    turn: Arc<Mutex<()>>,
}

impl LeaseManager {
    pub(crate) fn new(session: Arc<Session>, journal: Weak<dyn Journal>) -> Self {
        Self { session, journal, turn: Arc::default() }
    }

    async fn register(self, me: Member, address: String) -> Result<(), JournalError> {
        let session = &*self.session;
        let deadline = Instant::now() + 2 * session.settings.lease;
        let register = || session.database.register(session.caller(), me, address.clone());
        while !register().await.map_err(|it| it.in_shard(FIRST))? {
            if Instant::now() > deadline {
                return Err(JournalError::Locked {
                    path: format!("node.number {}", me.node.0).into(),
                });
            }
            sleep(RETRY_DELAY).await;
        }
        self.renew(me).await.map_err(|it| it.in_shard(FIRST))?;
        self.poll(me).await.map_err(|it| it.in_shard(FIRST))?;
        self.session.announce.notify_one();
        self.session.spawn(self.clone().run(me));
        self.session.spawn(expire(self.session.clone()));
        Ok(())
    }

    async fn run(self, me: Member) {
        let session = &self.session;
        let mut renew_at = Instant::now() + self.session.settings.lease / RENEWALS;
        while session.view().candidacy != Candidacy::Withdrawn {
            let next = renew_at.min(Instant::now() + session.settings.poll);
            let _ = timeout_at(next, session.poll.notified()).await;
            let step = async {
                let _turn = self.turn.lock().await;
                if self.poll(me).await? || Instant::now() >= renew_at {
                    renew_at = Instant::now() + session.settings.lease / RENEWALS;
                    self.renew(me).await?;
                    session.view().failure = None;
                }
                Ok(())
            };
            match step.await {
                Ok(()) => sleep(MIN_POLL_INTERVAL * session.map.count().div_ceil(64).into()).await,
                Err(error @ Failure::Replaced) => drop(session.fail(error.to_string())),
                Err(error) => {
                    if session.view().failure.replace(error.to_string()).is_none() {
                        tracing::warn!(%error, "cannot renew this node's leases; will retry");
                    }
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Renews this node's leases, and takes its share of the expired ones.
    async fn renew(&self, me: Member) -> Result<(), Failure> {
        let session = &*self.session;
        let before = session.view().shards.clone();
        let is_preferred = session.view().candidacy == Candidacy::Preferred;
        let held = (0..).map(ShardId).zip(&before).filter(|(_, it)| it.is_held);
        let held: Vec<_> = held.map(|(shard, it)| (shard, it.term)).collect();
        // The lease ends here first, even if the database's clock runs 10% faster.
        let valid =
            (Instant::now() + session.settings.lease * 9 / 10, session.env.clock.suspended());
        let Renewed { shards, granted: leases } =
            session.database.renew(session.caller(), is_preferred, held).await?;
        split::learn(session, shards.into()).await?;
        let mut granted = vec![None; session.map.count().into()];
        for (shard, term, end) in leases {
            let n = usize::from(shard.0);
            let known = before.get(n).map_or(0, |known| known.index);
            if n < granted.len() && session.check_index(shard, known, end.index).is_ok() {
                session.advance(shard, end);
                granted[n] = Some(term);
            }
        }
        let mut view = session.view();
        let mut has_changed = view.valid.replace(valid).is_none();
        for (known, term) in view.shards.iter_mut().zip(granted) {
            match term {
                // If this lease was abandoned meanwhile, it stays so until it has a new term.
                Some(term) if term == known.term => continue,
                Some(term) => (known.owner, known.is_held, known.term) = (Some(me), true, term),
                None if known.is_held => (known.owner, known.is_held) = (None, false),
                None => continue,
            }
            has_changed = true;
        }
        if has_changed {
            session.publish(&mut view);
            session.announce.notify_one();
        }
        Ok(())
    }

    /// Reads the shards and the nodes. Returns whether a renewal may give this node a shard.
    async fn poll(&self, me: Member) -> Result<bool, Failure> {
        let session = &*self.session;
        let before = session.view().shards.clone();
        let mut polled = session.database.poll(Use::Lease, session.id, false).await?;
        // The writer learns of this node's own commits.
        let is_news = |(found, known): (&PolledShard, &ShardView)| {
            found.term > known.term || (found.progress.index > known.index && !known.is_held)
        };
        polled.is_replicated |= planted!(UnreplicatedRead);
        let has_split = polled.shards.len() > before.len();
        if !polled.is_replicated && (has_split || polled.shards.iter().zip(&before).any(is_news)) {
            polled = session.database.poll(Use::Lease, session.id, true).await?;
        }
        history::check(session, &before, &polled).await?;
        split::learn(session, polled.shards.len()).await?;
        let mut may_gain = false;
        for (n, found) in polled.shards.into_iter().enumerate() {
            let PolledShard { owner, is_mine, term, progress, .. } = found;
            if polled.is_replicated {
                session.advance(ShardId(n as u16), progress);
            }
            let mut view = session.view();
            let known = &mut view.shards[n];
            if known.is_held && is_mine && known.term == term {
                continue;
            }
            let owner = owner.filter(|owner| *owner != me);
            may_gain |= owner.is_none();
            if (known.owner, known.term) != (owner, term) {
                (known.owner, known.term, known.is_held) = (owner, term, false);
                session.publish(&mut view);
            }
        }
        let mut view = session.view();
        if view.nodes != polled.nodes {
            view.nodes = polled.nodes;
            session.publish(&mut view);
        }
        Ok(may_gain)
    }

    async fn hand_over(self, shard: ShardId, to: Member) -> Result<(), JournalError> {
        let (_turn, session) = (self.turn.lock().await, &*self.session);
        let held = session.held(shard)?;
        if held.owner == Some(to) {
            return Ok(());
        }
        session.abandon(shard, held.term);
        let transferred = session.database.transfer(session.caller(), (shard, held.term), to).await;
        session.announce.notify_one();
        let failed = |reason| JournalError::Membership { shard, reason };
        if !transferred.map_err(|it| failed(it.to_string()))? {
            return Err(failed(format!(
                "the lease has ended, or node {to} does not reach the database"
            )));
        }
        let mut view = session.view();
        view.shards[usize::from(shard.0)].owner = Some(to);
        session.publish(&mut view);
        Ok(())
    }

    async fn split_off(
        self,
        (shard, epoch): (ShardId, Term),
        pinned: Vec<EntityId>,
    ) -> Result<ShardMap, JournalError> {
        let session = &*self.session;
        let journal = self.journal.upgrade().ok_or(JournalError::Closed)?;
        let new = split::prepare((session, &*journal), (shard, epoch), pinned).await?;
        let count = usize::from(new.shard.0) + 1;
        let _turn = self.turn.lock().await;
        let held = session.held(shard)?;
        // Whatever the outcome, no write that was decided under the old map commits after it.
        session.abandon(shard, held.term);
        let committed = session.database.split(session.caller(), new).await;
        session.announce.notify_one();
        let unknown =
            |failure: Failure| JournalError::OutcomeUnknown { shard, reason: failure.to_string() };
        match committed {
            Ok(true) => {}
            Ok(false) => {
                let reason = "the lease or the writer epoch has ended".into();
                return Err(JournalError::Membership { shard, reason });
            }
            Err(failure) if failure.is_unknown() => return Err(unknown(failure)),
            Err(failure) => return Err(failure.in_shard(shard)),
        }
        split::learn(session, count).await.map_err(unknown)?;
        Ok(session.map.get())
    }
}

/// Announces the end of the leases on time, even while a renewal hangs.
async fn expire(session: Arc<Session>) {
    loop {
        let (end, _) = until(&session.changed, || session.view().valid).await;
        sleep_until(end).await;
    }
}

/// Frees a stopped session's shards and node number, so that no node has to wait for them.
pub(crate) async fn release(session: &Session) {
    if let Err(error) = session.database.release(session.id).await {
        tracing::warn!(%error, "cannot release this node's leases; they will expire");
    }
}

/// Asks the database whether this node owns a shard under an epoch, so no clock can make a read stale.
async fn confirm(session: Arc<Session>, shard: ShardId, epoch: Term) -> Result<(), JournalError> {
    let index = session.held(shard)?.index;
    let current = session.database.confirm(session.id, shard, index).await;
    match current.map_err(|it| it.in_shard(shard))? {
        Some(current) if current == epoch => Ok(()),
        Some(current) => Err(JournalError::StaleEpoch { shard, stale: epoch, current }),
        None => Err(JournalError::NotLeader { shard, leader: None }),
    }
}

impl Leases for LeaseManager {
    fn join(&self, me: Member, address: String) -> BoxFuture<'static, Result<(), JournalError>> {
        self.clone().register(me, address).boxed()
    }

    fn nodes(&self) -> Result<Vec<LiveNode>, JournalError> {
        // A session that has stopped reports its own reason.
        self.session.shard(FIRST)?;
        let view = self.session.view();
        view.valid.map(|_| view.nodes.clone()).ok_or_else(|| JournalError::Io {
            doing: "renewing this node's leases in",
            path: "journal.url".into(),
            message: view.failure.clone().unwrap_or_else(|| "no renewal succeeded in time".into()),
        })
    }

    fn lease(&self, shard: ShardId) -> Lease {
        let known = self.session.shard(shard).unwrap_or_default();
        Lease { owner: known.owner, term: known.term, end: end_of(known.index) }
    }

    fn changes(&self) -> BoxStream<'static, ()> {
        let session = self.session.clone();
        let seen = self.session.view().revision;
        let changes = stream::unfold((session.clone(), seen), |(session, seen)| async move {
            let newer = || Some(session.view().revision).filter(|revision| *revision != seen);
            let seen = until(&session.changed, newer).await;
            Some(((), (session, seen)))
        });
        changes.take_until(async move { session.stopped().await }).boxed()
    }

    fn confirm(&self, shard: ShardId, epoch: Term) -> BoxFuture<'static, Result<(), JournalError>> {
        confirm(self.session.clone(), shard, epoch).boxed()
    }

    fn transfer(&self, shard: ShardId, to: Member) -> BoxFuture<'static, Result<(), JournalError>> {
        self.clone().hand_over(shard, to).boxed()
    }

    fn set_candidacy(&self, candidacy: Candidacy) {
        self.session.view().candidacy = candidacy;
    }

    fn can_split(&self) -> bool {
        true
    }

    fn split(
        &self,
        shard: ShardId,
        epoch: Term,
        pinned: Vec<EntityId>,
    ) -> BoxFuture<'static, Result<ShardMap, JournalError>> {
        self.clone().split_off((shard, epoch), pinned).boxed()
    }
}
