//! The statement that commits the plans of several shards.

use super::plan::Plan;
use crate::{
    database::{Failure, Parameter, Use, column},
    row::{digest, encode, end_of},
    session::Session,
};

/// Commits plans, which are ordered by shard, and returns the shards that the database accepted.
pub(super) async fn commit(session: &Session, plans: &[Plan]) -> Result<Vec<i32>, Failure> {
    const COMMIT: &str = "SELECT $s.group_commit($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12,
        $13, $14, $15, $16, $17, $18, $19, $20, $21, $22, $23, $24, $25)";
    let (mut events, mut changed, mut erased) = (Vec::new(), Vec::new(), Vec::new());
    for plan in plans {
        let shard = i32::from(plan.after.shard.0);
        let end = end_of(plan.after.index).to_u64() as i64;
        for record in &plan.records {
            events.push((shard, record, encode(record)?));
        }
        changed.extend(plan.changed.iter().map(|(entity, to)| (shard, entity, to.0 as i64, end)));
        erased.extend(plan.erased.iter().map(|erasure| (shard, &erasure.digest[..], end)));
    }
    let parameters: [&dyn Parameter; 25] = [
        &session.id,
        &column(plans, |plan| i32::from(plan.after.shard.0)),
        &column(plans, |plan| plan.after.term.0 as i64),
        &column(plans, |plan| plan.index_before as i64),
        &column(plans, |plan| plan.after.index as i64),
        &column(plans, |plan| plan.after.epoch.0 as i64),
        &column(plans, |plan| plan.after.registered.0 as i64),
        &column(&events, |(_, record, _)| record.position.to_u64() as i64),
        &column(&events, |(_, record, _)| record.seq.0 as i64),
        &column(&events, |(_, record, _)| record.timestamp.0 as i64),
        &column(&events, |(.., (_, checksum))| *checksum),
        &column(&events, |(shard, ..)| *shard),
        &column(&events, |(_, record, _)| record.entity.kind()),
        &column(&events, |(_, record, _)| record.entity.key()),
        &column(&events, |(.., (header, _))| &header[..]),
        &column(&events, |(_, record, _)| &record.event.payload[..]),
        &column(&changed, |(shard, ..)| *shard),
        &column(&changed, |(_, entity, ..)| digest(entity)),
        &column(&changed, |(_, entity, ..)| entity.kind()),
        &column(&changed, |(_, entity, ..)| entity.key()),
        &column(&changed, |(.., to, _)| *to),
        &column(&changed, |(.., to, end)| if *to > 0 { *end } else { 0 }),
        &column(&erased, |(shard, ..)| *shard),
        &column(&erased, |(_, digest, _)| *digest),
        &column(&erased, |(.., end)| *end),
    ];
    Ok(session.database.one(Use::Commit, COMMIT, &parameters).await?.try_get(0)?)
}
