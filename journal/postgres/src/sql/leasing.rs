//! The statements on the cluster, its nodes and their leases.

use std::future::poll_fn;

use duractor::config::backend::LiveNode;
use duractor_journal::{Member, Seq, ShardId, Term};
use futures_util::{StreamExt, stream::BoxStream};
use tokio::time::timeout;
use tokio_postgres::{AsyncMessage, Row};

use super::pool::{Parameter, Sql, column, number};
use crate::{
    database::{
        Caller, Cluster, DataKeyId, EventRow, Failure, History, Leasing, Notice, Polled,
        PolledShard, Progress, Renewed, Reply, Timeline, Use,
    },
    row::digest,
};

/// The subjects of notifications.
const LEASES: &str = "leases";
const COMMIT: &str = "commit";

fn progress(row: &Row, first: usize) -> Result<Progress, Failure> {
    Ok(Progress { index: number(row, first)?, registered: Seq(number(row, first + 1)?) })
}

fn polled(rows: &[Row]) -> Result<Polled, Failure> {
    let first = rows.first().ok_or_else(|| Failure::Invalid("a table has no rows".into()))?;
    let mut polled = Polled {
        timeline: Timeline(first.try_get(8)?),
        is_replicated: first.try_get(9)?,
        history: History {
            timeline: Timeline(first.try_get(10)?),
            lineage: number(first, 11)?,
            has_loss: first.try_get(12)?,
        },
        has_registrations: first.try_get(13)?,
        ..Polled::default()
    };
    for row in rows {
        let member = row.try_get::<_, Option<i64>>(1)?.map(|it| Member::from_u64(it as u64));
        match (row.try_get::<_, Option<String>>(7)?, member) {
            (Some(address), Some(member)) => {
                polled.nodes.push(LiveNode { member, address, is_preferred: row.try_get(2)? });
            }
            (_, owner) => polled.shards.push(PolledShard {
                owner,
                is_mine: row.try_get(2)?,
                term: Term(number(row, 3)?),
                progress: progress(row, 4)?,
                inherited: number(row, 6)?,
            }),
        }
    }
    Ok(polled)
}

impl Leasing for Sql {
    fn prepare(&self, new: Option<Cluster>) -> Reply<'_, Option<Cluster>> {
        Box::pin(async move {
            self.check_server().await?;
            self.migrate().await?;
            self.identify(new).await
        })
    }

    fn register(&self, caller: Caller, me: Member, address: String) -> Reply<'_, bool> {
        const REGISTER: &str = "INSERT INTO $s.nodes AS n
            SELECT $1, $2, $3, $4, false, clock_timestamp() + $5 * interval '1 ms', $3
            FROM $s.write_on($6)
            ON CONFLICT (node) DO UPDATE SET member = $2, session = $3, address = $4,
                is_preferred = false, expires_at = excluded.expires_at, capable_session = $3,
                master_key = NULL
            WHERE n.expires_at <= clock_timestamp() RETURNING node";
        Box::pin(async move {
            let node = i64::from(me.node.0);
            let member = me.to_u64() as i64;
            let values: [&dyn Parameter; 6] =
                [&node, &member, &caller.session, &address, &self.lease_ms, &caller.timeline.0];
            Ok(!self.query(Use::Lease, REGISTER, &values).await?.is_empty())
        })
    }

    fn renew(
        &self,
        caller: Caller,
        is_preferred: bool,
        held: Vec<(ShardId, Term)>,
    ) -> Reply<'_, Renewed> {
        const RENEW: &str = "SELECT shard, term, last_index, registered, $s.shard_count()
            FROM $s.renew(CASE WHEN $s.write_on($6) THEN $1 END, $2, $3, $4, $5)";
        Box::pin(async move {
            let shards = column(&held, |(shard, _)| i32::from(shard.0));
            let terms = column(&held, |(_, term)| term.0 as i64);
            let values: [&dyn Parameter; 6] = [
                &caller.session,
                &is_preferred,
                &self.lease_ms,
                &shards,
                &terms,
                &caller.timeline.0,
            ];
            let granted = |row: &Row| {
                let shard = ShardId(row.try_get::<_, i32>(0)? as u16);
                Ok((shard, Term(number(row, 1)?), progress(row, 2)?))
            };
            let rows = self.query(Use::Lease, RENEW, &values).await?;
            let shards = rows.last().map_or(Ok(0), |row| row.try_get::<_, i32>(4))? as u16;
            Ok(Renewed {
                shards,
                granted: rows.iter().map(granted).collect::<Result<_, Failure>>()?,
            })
        })
    }

    fn poll(&self, purpose: Use, session: i64, replicate: bool) -> Reply<'_, Polled> {
        const POLL: &str = "SELECT * FROM $s.poll($1, $2)";
        Box::pin(async move { polled(&self.query(purpose, POLL, &[&session, &replicate]).await?) })
    }

    fn transfer(&self, caller: Caller, lease: (ShardId, Term), to: Member) -> Reply<'_, bool> {
        const TRANSFER: &str = "UPDATE $s.shards s SET owner = n.member, session = n.session,
                lease_until = n.expires_at, term = epoch + 1, epoch = epoch + 1
            FROM $s.nodes n, $s.write_on($5)
            WHERE shard = $1 AND s.session = $2 AND term = $3 AND n.member = $4 AND n.expires_at > now()
            RETURNING term";
        Box::pin(async move {
            let (ShardId(shard), Term(term)) = lease;
            let values: [&dyn Parameter; 5] = [
                &i32::from(shard),
                &caller.session,
                &(term as i64),
                &(to.to_u64() as i64),
                &caller.timeline.0,
            ];
            Ok(!self.query(Use::Lease, TRANSFER, &values).await?.is_empty())
        })
    }

    fn release(&self, session: i64) -> Reply<'_, ()> {
        // The node's row goes first, so that a renewal that is still on its way fails.
        const RELEASE: [&str; 2] = [
            "DELETE FROM $s.nodes USING $s.be_durable() WHERE session = $1",
            "UPDATE $s.shards SET session = NULL, lease_until = '-infinity' FROM $s.be_durable()
            WHERE session = $1",
        ];
        Box::pin(async move {
            for sql in RELEASE {
                self.query(Use::Lease, sql, &[&session]).await?;
            }
            Ok(())
        })
    }

    fn confirm(&self, session: i64, shard: ShardId, index: u64) -> Reply<'_, Option<Term>> {
        const CONFIRM: &str =
            "SELECT epoch FROM $s.shards WHERE shard = $1 AND session = $2 AND last_index >= $3";
        Box::pin(async move {
            let values: [&dyn Parameter; 3] = [&i32::from(shard.0), &session, &(index as i64)];
            let rows = self.query(Use::Read, CONFIRM, &values).await?;
            rows.first().map(|row| number(row, 0).map(Term)).transpose()
        })
    }

    fn accept_timeline(&self, caller: Caller) -> Reply<'_, bool> {
        const ACCEPT: &str = "UPDATE $s.history
            SET timeline = $2, indexes = ARRAY(SELECT last_index FROM $s.shards ORDER BY shard)
            FROM $s.write_on($2), $s.nodes
            WHERE timeline <> $2 AND NOT has_loss AND session = $1
                AND expires_at + $3 * interval '1 ms' >= (SELECT max(expires_at) FROM $s.nodes)
            RETURNING lineage";
        Box::pin(async move {
            let values: [&dyn Parameter; 3] = [&caller.session, &caller.timeline.0, &self.lease_ms];
            Ok(!self.query(Use::Lease, ACCEPT, &values).await?.is_empty())
        })
    }

    fn report_loss(&self, lineage: u64) -> Reply<'_, ()> {
        const REPORT: &str =
            "UPDATE $s.history SET has_loss = true FROM $s.be_durable() WHERE lineage = $1";
        Box::pin(async move { self.query(Use::Read, REPORT, &[&(lineage as i64)]).await.map(drop) })
    }

    fn begin_lineage(
        &self,
        old: History,
        number: u64,
        (key, event): (DataKeyId, EventRow),
    ) -> Reply<'_, ()> {
        const BEGIN: &str = "SELECT $s.begin_lineage($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11,
            $12, $13) FROM $s.use_key($14)";
        Box::pin(async move {
            let digest = digest(&event.entity);
            let values: [&dyn Parameter; 14] = [
                &old.timeline.0,
                &(old.lineage as i64),
                &old.has_loss,
                &(number as i64),
                &(event.position.to_u64() as i64),
                &(event.seq.0 as i64),
                &(event.timestamp.0 as i64),
                &event.checksum,
                &event.entity.kind(),
                &event.entity.key(),
                &&event.header[..],
                &&event.payload[..],
                &&digest[..],
                &key.0,
            ];
            self.query(Use::Read, BEGIN, &values).await.map(drop)
        })
    }

    /// A transaction that notifies holds a server-wide lock while it commits, so notifications are
    /// not part of the group commits.
    fn exchange<'a>(
        &'a self,
        session: i64,
        mut outgoing: BoxStream<'a, Notice>,
        incoming: &'a (dyn Fn(Notice) + Sync),
    ) -> Reply<'a, ()> {
        let late = |_| Failure::Unknown("no response".into());
        Box::pin(async move {
            let channel = &self.schema;
            let me = session.to_string();
            let (client, mut connection) =
                timeout(self.timeout, self.address.connect()).await.map_err(late)??;
            let receive = async {
                while let Some(message) = poll_fn(|context| connection.poll_message(context)).await
                {
                    let AsyncMessage::Notification(notification) = message? else { continue };
                    match notification.payload().split_once(' ') {
                        Some((_, sender)) if sender == me => {}
                        Some((COMMIT, _)) => incoming(Notice::Commit),
                        _ => incoming(Notice::Leases),
                    }
                }
                Ok(())
            };
            let send = async {
                let listen = format!("LISTEN {channel}");
                timeout(self.timeout, client.batch_execute(&listen)).await.map_err(late)??;
                incoming(Notice::Leases);
                while let Some(notice) = outgoing.next().await {
                    let subject = match notice {
                        Notice::Leases => LEASES,
                        Notice::Commit => COMMIT,
                    };
                    let notify = format!("NOTIFY {channel}, '{subject} {me}'");
                    timeout(self.timeout, client.batch_execute(&notify)).await.map_err(late)??;
                }
                Ok(())
            };
            tokio::select! {
                biased;
                ended = receive => ended,
                ended = send => ended,
            }
        })
    }
}
