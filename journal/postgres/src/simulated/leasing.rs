//! The simulated operations on the cluster, its nodes and their leases.

use duractor::config::backend::LiveNode;
use duractor_journal::{Member, ShardId, Term};
use futures_util::{StreamExt, stream::BoxStream};
use tokio::{sync::mpsc, time::Instant};

use super::{
    server::Connection,
    tables::{Entity, Node, Shard, Tables},
};
use crate::{
    database::{
        Caller, Cluster, DataKeyId, EventRow, FIRST, Failure, History, Leasing, Notice, Polled,
        PolledShard, Renewed, Reply, Timeline, Use,
    },
    row::digest,
};

fn polled(tables: &Tables, timeline: Timeline, session: i64, is_replicated: bool) -> Polled {
    let shard = |it: &Shard| PolledShard {
        owner: it.owner.filter(|_| it.is_leased()),
        is_mine: it.session == Some(session),
        term: it.term,
        progress: it.progress,
        inherited: it.inherited,
    };
    let node = |it: &Node| LiveNode {
        member: it.member,
        address: it.address.clone(),
        is_preferred: it.is_preferred,
    };
    Polled {
        timeline,
        history: tables.history,
        is_replicated,
        has_registrations: !tables.nodes.is_empty(),
        shards: tables.shards.iter().map(shard).collect(),
        nodes: tables.live().map(node).collect(),
    }
}

impl Leasing for Connection {
    fn prepare(&self, new: Option<Cluster>) -> Reply<'_, Option<Cluster>> {
        self.write(Use::Read, |tables, timeline| {
            if let (None, Some(new)) = (&tables.cluster, new) {
                tables.shards = vec![Shard::default(); new.shards.into()];
                tables.history.timeline = timeline;
                tables.cluster = Some(new);
            }
            let mut cluster = tables.cluster.clone()?;
            cluster
                .restore
                .iter_mut()
                .for_each(|it| it.is_running = tables.live().next().is_some());
            Some(cluster)
        })
    }

    fn register(&self, caller: Caller, member: Member, address: String) -> Reply<'_, bool> {
        let Caller { session, .. } = caller;
        let lease = self.lease;
        self.write_as(Use::Lease, caller, move |tables| {
            let is_free = tables.live().all(|it| it.member.node != member.node);
            if is_free {
                let expires_at = Instant::now() + lease;
                let node = Node {
                    member,
                    session,
                    address,
                    is_preferred: false,
                    expires_at,
                    master: None,
                };
                tables.nodes.insert(member.node, node);
            }
            Ok(is_free)
        })
    }

    fn renew(
        &self,
        caller: Caller,
        is_preferred: bool,
        held: Vec<(ShardId, Term)>,
    ) -> Reply<'_, Renewed> {
        let lease = self.lease;
        self.write_as(Use::Lease, caller, move |tables| {
            let me = tables.nodes.values_mut().find(|it| it.session == caller.session);
            let me = me.ok_or(Failure::Replaced)?;
            me.expires_at = Instant::now() + lease;
            me.is_preferred = is_preferred;
            let me = me.clone();
            let has_preferred = tables.live().any(|it| it.is_preferred);
            let takers = tables.live().filter(|it| it.is_preferred == has_preferred);
            let takers: Vec<_> = takers.map(|it| it.session).collect();
            let mut granted = Vec::new();
            for ((id, shard), taker) in
                (0..).map(ShardId).zip(&mut tables.shards).zip(takers.iter().cycle())
            {
                if shard.session == Some(me.session) || (!shard.is_leased() && *taker == me.session)
                {
                    if !held.contains(&(id, shard.term)) {
                        shard.give_to(&me);
                    }
                    shard.lease_until = Some(me.expires_at);
                    granted.push((id, shard.term, shard.progress));
                }
            }
            Ok(Renewed { shards: tables.shards.len() as u16, granted })
        })
    }

    fn poll(&self, purpose: Use, session: i64, replicate: bool) -> Reply<'_, Polled> {
        match replicate {
            true => self.write(purpose, move |tables, on| polled(tables, on, session, true)),
            false => self.read(purpose, move |tables, on| polled(tables, on, session, false)),
        }
    }

    fn transfer(&self, caller: Caller, lease: (ShardId, Term), to: Member) -> Reply<'_, bool> {
        self.write_as(Use::Lease, caller, move |tables| {
            let node = tables.live().find(|it| it.member == to).cloned();
            let shard = tables.shard_mut(lease.0);
            let is_held = shard.session == Some(caller.session) && shard.term == lease.1;
            Ok(node.filter(|_| is_held).inspect(|node| shard.give_to(node)).is_some())
        })
    }

    fn release(&self, session: i64) -> Reply<'_, ()> {
        self.write(Use::Lease, move |tables, _| {
            tables.nodes.retain(|_, node| node.session != session);
            tables.shards.iter_mut().filter(|it| it.session == Some(session)).for_each(Shard::free);
        })
    }

    fn confirm(&self, session: i64, shard: ShardId, index: u64) -> Reply<'_, Option<Term>> {
        self.read(Use::Read, move |tables, _| {
            let shard = tables.shard(shard);
            (shard.session == Some(session) && shard.progress.index >= index).then_some(shard.epoch)
        })
    }

    fn accept_timeline(&self, caller: Caller) -> Reply<'_, bool> {
        let lease = self.lease;
        self.write_as(Use::Lease, caller, move |tables| {
            let last = tables.nodes.values().map(|it| it.expires_at).max();
            let me = tables.nodes.values().find(|it| it.session == caller.session);
            let is_witness = me.is_some_and(|me| Some(me.expires_at + lease) >= last);
            let History { timeline, has_loss, .. } = tables.history;
            let accepts = is_witness && !has_loss && timeline != caller.timeline;
            if accepts {
                tables.history.timeline = caller.timeline;
                tables.shards.iter_mut().for_each(|it| it.inherited = it.progress.index);
            }
            Ok(accepts)
        })
    }

    fn report_loss(&self, lineage: u64) -> Reply<'_, ()> {
        self.write(Use::Read, move |tables, _| {
            tables.history.has_loss |= tables.history.lineage == lineage;
        })
    }

    fn begin_lineage(
        &self,
        old: History,
        lineage: u64,
        (key, event): (DataKeyId, EventRow),
    ) -> Reply<'_, ()> {
        self.write_with(key, move |tables, timeline| {
            if tables.history != old {
                return;
            }
            tables.history = History { timeline, lineage, has_loss: false };
            tables.nodes.clear();
            for shard in &mut tables.shards {
                shard.free();
                shard.term = Term(lineage);
                shard.epoch = Term(lineage);
                shard.progress.index = event.position.index();
                shard.inherited = 0;
            }
            let entity = Entity { id: Some(event.entity.clone()), ..Entity::default() };
            tables.entities.entry((FIRST, digest(&event.entity))).or_insert(entity);
            tables.insert_event(FIRST, event);
        })
    }

    fn exchange<'a>(
        &'a self,
        session: i64,
        mut outgoing: BoxStream<'a, Notice>,
        incoming: &'a (dyn Fn(Notice) + Sync),
    ) -> Reply<'a, ()> {
        Box::pin(async move {
            let (listener, mut received) = mpsc::unbounded_channel();
            let _ = listener.send(Notice::Leases);
            self.server.lock().listeners.push((session, listener));
            loop {
                tokio::select! {
                    biased;
                    notice = received.recv() => match notice {
                        Some(notice) if self.is_connected() => incoming(notice),
                        _ => return Ok(()),
                    },
                    notice = outgoing.next() => match notice {
                        Some(notice) if self.is_connected() => {
                            let listeners = &mut self.server.lock().listeners;
                            listeners.retain(|(of, it)| *of == session || it.send(notice).is_ok());
                        }
                        _ => return Ok(()),
                    },
                }
            }
        })
    }
}
