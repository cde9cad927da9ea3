//! Registering a node, and acquiring, renewing and transferring its leases.

use std::{sync::Arc, time::Duration};

use duractor::config::backend::{Candidacy, Lease, Leases, LiveNode};
use duractor_journal::{JournalError, Member, Seq, ShardId, Term, wait::until};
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
    database::{Failure, Parameter, Use, column},
    row::{end_of, number},
    session::Session,
};

/// The number of renewals within the length of a lease.
const RENEWALS: u32 = 6;
/// The shortest time between two polls, for every 64 shards that a poll reads.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The SQLSTATE with which `renew` rejects a replaced process.
const REPLACED: &str = "DU001";
/// The shard that errors name if they concern all shards.
const FIRST: ShardId = ShardId(0);

#[derive(Clone)]
pub(crate) struct LeaseManager {
    session: Arc<Session>,
    /// Orders the polls, renewals and transfers, so that an older result never replaces a newer one.
    turn: Arc<Mutex<()>>,
}

impl LeaseManager {
    pub(crate) fn new(session: Arc<Session>) -> Self {
        Self { session, turn: Arc::default() }
    }

    async fn register(self, me: Member, address: String) -> Result<(), JournalError> {
        const REGISTER: &str = "INSERT INTO $s.nodes AS n
            VALUES ($1, $2, $3, $4, false, clock_timestamp() + $5 * interval '1 ms')
            ON CONFLICT (node) DO UPDATE SET member = $2, session = $3, address = $4,
                is_preferred = false, expires_at = excluded.expires_at
            WHERE n.expires_at <= clock_timestamp() RETURNING node";
        let Session { id, database, settings, .. } = &*self.session;
        let node = i64::from(me.node.0);
        let member = me.to_u64() as i64;
        let lease = self.lease_ms();
        let deadline = Instant::now() + 2 * settings.lease;
        loop {
            let rows =
                database.query(Use::Lease, REGISTER, &[&node, &member, id, &address, &lease]).await;
            if !rows.map_err(|it| it.in_shard(FIRST))?.is_empty() {
                break;
            }
            if Instant::now() > deadline {
                return Err(JournalError::Locked { path: format!("node.number {node}").into() });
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

    fn lease_ms(&self) -> i64 {
        self.session.settings.lease.as_millis() as i64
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
                Ok(()) => {
                    sleep(MIN_POLL_INTERVAL * session.settings.shards.div_ceil(64).into()).await
                }
                Err(Failure::Rejected(code, cause)) if code.code() == REPLACED => {
                    drop(session.fail(cause))
                }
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
        const RENEW: &str =
            "SELECT shard, term, last_index, registered FROM $s.renew($1, $2, $3, $4, $5)";
        let session = &*self.session;
        let before = session.view().shards.clone();
        let is_preferred = session.view().candidacy == Candidacy::Preferred;
        let held: Vec<_> = (0_i32..).zip(&before).filter(|(_, it)| it.is_held).collect();
        let shards = column(&held, |it| it.0);
        let terms = column(&held, |it| it.1.term.0 as i64);
        // The lease ends here first, even if the database's clock runs 10% faster.
        let valid =
            (Instant::now() + session.settings.lease * 9 / 10, session.env.clock.suspended());
        let values: [&dyn Parameter; 5] =
            [&session.id, &is_preferred, &self.lease_ms(), &shards, &terms];
        let rows = session.database.query(Use::Lease, RENEW, &values).await?;
        let mut granted = vec![None; before.len()];
        for row in rows {
            let n = row.try_get::<_, i32>(0)? as usize;
            let stored = (number(&row, 2)?, Seq(number(&row, 3)?));
            let Some(known) = before.get(n) else { continue };
            if session.observe(ShardId(n as u16), known.index, stored).is_ok() {
                granted[n] = Some(Term(number(&row, 1)?));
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
        const POLL: &str = "SELECT * FROM (
                SELECT shard, CASE WHEN lease_until > now() THEN owner END, term, last_index,
                    registered, NULL, session IS NOT DISTINCT FROM $1 FROM $s.shards
                UNION ALL SELECT NULL, member, 0, 0, 0, address, is_preferred FROM $s.nodes
                    WHERE expires_at > now()
            ) both_tables ORDER BY 2";
        let session = &*self.session;
        let before = session.view().shards.clone();
        let mut nodes = Vec::new();
        let mut may_gain = false;
        for row in session.database.query(Use::Lease, POLL, &[&session.id]).await? {
            let member = row.try_get::<_, Option<i64>>(1)?.map(|it| Member::from_u64(it as u64));
            let Some(n) = row.try_get::<_, Option<i32>>(0)?.map(|n| n as usize) else {
                let address = row.try_get(5)?;
                let is_preferred = row.try_get(6)?;
                nodes.extend(member.map(|member| LiveNode { member, address, is_preferred }));
                continue;
            };
            let (term, is_mine): (_, bool) = (Term(number(&row, 2)?), row.try_get(6)?);
            let stored = (number(&row, 3)?, Seq(number(&row, 4)?));
            let Some(earlier) = before.get(n) else { continue };
            if session.observe(ShardId(n as u16), earlier.index, stored).is_err() {
                continue;
            }
            let mut view = session.view();
            let known = &mut view.shards[n];
            if known.is_held && is_mine && known.term == term {
                continue;
            }
            let owner = member.filter(|owner| *owner != me);
            may_gain |= owner.is_none();
            if (known.owner, known.term) != (owner, term) {
                (known.owner, known.term, known.is_held) = (owner, term, false);
                session.publish(&mut view);
            }
        }
        let mut view = session.view();
        if view.nodes != nodes {
            view.nodes = nodes;
            session.publish(&mut view);
        }
        Ok(may_gain)
    }

    async fn hand_over(self, shard: ShardId, to: Member) -> Result<(), JournalError> {
        const TRANSFER: &str = "UPDATE $s.shards s SET owner = n.member, session = n.session,
                lease_until = n.expires_at, term = epoch + 1, epoch = epoch + 1
            FROM $s.nodes n, $s.be_durable()
            WHERE shard = $1 AND s.session = $2 AND term = $3 AND n.member = $4 AND n.expires_at > now()
            RETURNING term";
        let (_turn, session) = (self.turn.lock().await, &*self.session);
        let held = session.held(shard)?;
        if held.owner == Some(to) {
            return Ok(());
        }
        session.abandon(shard, held.term);
        let n = i32::from(shard.0);
        let term = held.term.0 as i64;
        let member = to.to_u64() as i64;
        let rows =
            session.database.query(Use::Lease, TRANSFER, &[&n, &session.id, &term, &member]).await;
        session.announce.notify_one();
        let failed = |reason| JournalError::Membership { shard, reason };
        if rows.map_err(|it| failed(it.to_string()))?.is_empty() {
            return Err(failed(format!(
                "the lease has ended, or node {to} does not reach the database"
            )));
        }
        let mut view = session.view();
        view.shards[usize::from(shard.0)].owner = Some(to);
        session.publish(&mut view);
        Ok(())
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
    // The node's row goes first, so that a renewal that is still on its way fails.
    for sql in [
        "DELETE FROM $s.nodes WHERE session = $1",
        "UPDATE $s.shards SET session = NULL, lease_until = '-infinity' WHERE session = $1",
    ] {
        if let Err(error) = session.database.query(Use::Lease, sql, &[&session.id]).await {
            return tracing::warn!(%error, "cannot release this node's leases; they will expire");
        }
    }
}

/// Asks the database whether this node owns a shard under an epoch, so no clock can make a read stale.
async fn confirm(session: Arc<Session>, shard: ShardId, epoch: Term) -> Result<(), JournalError> {
    const CONFIRM: &str =
        "SELECT epoch FROM $s.shards WHERE shard = $1 AND session = $2 AND last_index >= $3";
    let n = i32::from(shard.0);
    let index = session.held(shard)?.index as i64;
    let rows = session.database.query(Use::Read, CONFIRM, &[&n, &session.id, &index]).await;
    let current = rows.and_then(|rows| rows.first().map(|row| number(row, 0)).transpose());
    match current.map_err(|it| it.in_shard(shard))?.map(Term) {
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
}
