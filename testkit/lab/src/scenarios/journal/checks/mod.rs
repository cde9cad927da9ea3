//! Invariant checks: pure functions of a run's history and the final contents of its replicas.
//!
//! | check | invariant |
//! |---|---|
//! | [`replicas_are_equal`] | **C**: all replicas have the same records, positions and heads |
//! | [`nothing_is_lost`] | **A**: acknowledged events are present once, at their position; rejected ones are absent; only requested deletions happen |
//! | [`epochs_do_not_mix`] | **W**: epochs never decrease along the shard, and none commits after a newer claim was granted |
//! | [`calls_fit_an_order`] | **L**: the real-time order of calls matches the order in the journal |
//!
//! The journal defines an order, so checking linearizability needs no search. Every call has a
//! position in its entity's stream, and a call that ended before another began must have the
//! earlier position.

#[cfg(test)]
mod tests;

use super::history::{Claim, Deletion, History, Replica, Seen};
use crate::scenarios::prelude::*;

/// The result of a check, with a description of the violation as its error.
pub type Found = Result<(), String>;

/// Runs all checks on one shard. `replicas` must not be empty.
///
/// # Errors
///
/// Returns the first violation.
pub fn shard(history: &History, shard: ShardId, replicas: &[Replica]) -> Found {
    replicas_are_equal(replicas)?;
    let Some(end) = replicas.first() else { return Err("no replica is left".into()) };
    nothing_is_lost(history, shard, end)?;
    epochs_do_not_mix(history, shard, end)?;
    calls_fit_an_order(history, shard, end)
}

/// Checks invariant **C**. Deleted events are ignored, because replicas may remove them at
/// different times.
///
/// # Errors
///
/// Returns the first difference.
pub fn replicas_are_equal(replicas: &[Replica]) -> Found {
    let Some((first, others)) = replicas.split_first() else { return Ok(()) };
    for other in others {
        let names = format!("C: {} and {}", first.name, other.name);
        if first.heads != other.heads {
            return Err(format!("{names}: heads {:?} and {:?}", first.heads, other.heads));
        }
        let (left, right) = (retained(first), retained(other));
        for (a, b) in left.iter().zip(&right) {
            if a != b {
                return Err(format!("{names}: {a:?} and {b:?}"));
            }
        }
        if left.len() != right.len() {
            return Err(format!("{names}: {} records and {}", left.len(), right.len()));
        }
    }
    Ok(())
}

type Record = (usize, Seq, Seen);

fn retained(replica: &Replica) -> Vec<&Record> {
    let deleted: BTreeMap<usize, Seq> = replica.heads.iter().map(|(e, _, to)| (*e, *to)).collect();
    let kept = |(entity, seq, _): &&Record| deleted.get(entity).is_none_or(|to| seq > to);
    replica.records.iter().filter(kept).collect()
}

/// Checks invariant **A**.
///
/// # Errors
///
/// Returns a description of an event that was lost, duplicated, changed or fabricated.
pub fn nothing_is_lost(history: &History, shard: ShardId, end: &Replica) -> Found {
    let mut present: BTreeMap<(usize, Seq), &Seen> = BTreeMap::new();
    let mut places: BTreeMap<(usize, u32), Seq> = BTreeMap::new();
    for (entity, seq, seen) in &end.records {
        if present.insert((*entity, *seq), seen).is_some() {
            return Err(format!("A: {} {seq} is duplicated", history.entities[*entity]));
        }
        if let Some(other) = places.insert((seen.request, seen.part), *seq) {
            return Err(format!(
                "A: request {} took effect twice: {} at {other} and {seq}",
                seen.request, history.entities[*entity]
            ));
        }
        if let Some(known) = history.seen.get(&(*entity, *seq))
            && known != seen
        {
            let id = &history.entities[*entity];
            return Err(format!("A: {id} {seq} changed from {known:?} to {seen:?}"));
        }
    }
    for (entity, last, deleted) in &end.heads {
        heads_fit(history, &present, (*entity, *last, *deleted))?;
    }
    requests_fit(history, shard, end, &places)
}

fn heads_fit(
    history: &History,
    present: &BTreeMap<(usize, Seq), &Seen>,
    (entity, last, deleted): (usize, Seq, Seq),
) -> Found {
    let id = &history.entities[entity];
    let deletions = || history.deletions.iter().filter(move |d| d.entity == entity);
    let requested = deletions().filter(|d| !d.refused).map(|d| d.to).max().unwrap_or_default();
    let acked = deletions().filter(|d| d.acked.is_some()).map(|d| d.to).max().unwrap_or_default();
    if deleted > requested || deleted < acked {
        return Err(format!(
            "A: {id} is deleted up to {deleted}, but {acked} was acknowledged and {requested} was \
             requested"
        ));
    }
    let missing = (deleted.0 + 1..=last.0).find(|n| !present.contains_key(&(entity, Seq(*n))));
    if let Some(missing) = missing {
        return Err(format!("A: {id} {missing} is missing (head {last}, deleted up to {deleted})"));
    }
    match present.range((entity, last.next())..=(entity, Seq::MAX)).next() {
        Some(((_, seq), _)) => Err(format!("A: {id} has {seq}, but its head is {last}")),
        None => Ok(()),
    }
}

fn requests_fit(
    history: &History,
    shard: ShardId,
    end: &Replica,
    places: &BTreeMap<(usize, u32), Seq>,
) -> Found {
    let deleted: BTreeMap<usize, Seq> = end.heads.iter().map(|(e, _, to)| (*e, *to)).collect();
    for (number, request) in history.requests.iter().enumerate() {
        if history.shard(request.entity) != shard {
            continue;
        }
        let id = &history.entities[request.entity];
        let found: Vec<_> =
            (0..request.events).map(|part| places.get(&(number, part)).copied()).collect();
        if let (Some((_, last, position)), false) = (request.acked, request.lossy) {
            let first = (last.0 + 1).saturating_sub(u64::from(request.events));
            for (seq, place) in (first..).map(Seq).zip(&found) {
                let is_deleted = deleted.get(&request.entity).is_some_and(|to| seq <= *to);
                if *place != Some(seq) && !(is_deleted && place.is_none()) {
                    return Err(format!(
                        "A: request {number} was acknowledged as {id} {seq}, but is at {place:?}"
                    ));
                }
            }
            let here = end.records.iter().find(|(e, s, _)| (*e, *s) == (request.entity, last));
            if let Some((_, _, seen)) = here
                && seen.position != position
            {
                return Err(format!(
                    "A: request {number} was acknowledged at {position}, but is at {}",
                    seen.position
                ));
            }
        }
        if request.is_rejected() && found.iter().any(Option::is_some) {
            return Err(format!("A: request {number} of {id} was rejected, but is at {found:?}"));
        }
        // A request's events are written atomically, but deleted ones may already be removed.
        let kept: Vec<_> = found.iter().skip_while(|place| place.is_none()).collect();
        let torn = kept.iter().any(|place| place.is_none())
            || kept.windows(2).any(|w| w[0].map(Seq::next) != *w[1])
            || (kept.len() < found.len() && !kept.is_empty() && {
                let before = kept[0].unwrap_or_default().0 - 1;
                deleted.get(&request.entity).is_none_or(|to| to.0 < before)
            });
        if torn {
            return Err(format!(
                "A: request {number} of {id} was not written atomically: {found:?}"
            ));
        }
    }
    Ok(())
}

/// Checks invariant **W**.
///
/// # Errors
///
/// Returns a description of the conflicting epochs.
pub fn epochs_do_not_mix(history: &History, shard: ShardId, end: &Replica) -> Found {
    let mut newest = Term(0);
    for (entity, seq, seen) in &end.records {
        if seen.epoch < newest {
            return Err(format!(
                "W: {} {seq} was written under {} after {newest}",
                history.entities[*entity], seen.epoch
            ));
        }
        newest = seen.epoch;
        let request = &history.requests[seen.request];
        let tries = request.attempts.iter().filter(|a| a.epoch == seen.epoch);
        let Some(first) = tries.map(|attempt| attempt.start).min() else {
            return Err(format!("W: request {} was never sent under {}", seen.request, seen.epoch));
        };
        let newer = history.claims.iter().find(|claim| {
            let later = |(end, term): (u64, Term)| end < first && term > seen.epoch;
            claim.shard == shard && claim.granted.is_some_and(later)
        });
        if let Some(claim) = newer {
            return Err(format!(
                "W: request {} was sent under {} after {claim:?}, but committed",
                seen.request, seen.epoch
            ));
        }
    }
    claims_grow(history, shard)
}

fn claims_grow(history: &History, shard: ShardId) -> Found {
    let granted = |claim: &Claim| {
        let (end, term) = claim.granted?;
        (claim.shard == shard).then_some((claim.start, end, term))
    };
    let claims: Vec<_> = history.claims.iter().filter_map(granted).collect();
    let terms: BTreeSet<_> = claims.iter().map(|(_, _, term)| *term).collect();
    if terms.len() < claims.len() {
        return Err(format!("W: an epoch was granted twice: {claims:?}"));
    }
    for (start, _, term) in &claims {
        if let Some(earlier) = claims.iter().find(|(_, end, other)| end < start && other > term) {
            return Err(format!("W: {term} was granted after {}", earlier.2));
        }
    }
    Ok(())
}

/// A call and its position in its entity's stream.
#[derive(Debug, Clone, Copy)]
struct Placed {
    start: u64,
    end: u64,
    place: Seq,
    write: bool,
    number: usize,
}

/// Checks invariant **L**, and that each read reflects the position that it reports.
///
/// # Errors
///
/// Returns a description of two calls in the wrong order, or of an inconsistent read.
pub fn calls_fit_an_order(history: &History, shard: ShardId, end: &Replica) -> Found {
    let mut calls: BTreeMap<usize, Vec<Placed>> = BTreeMap::new();
    let mut placed = BTreeSet::new();
    for (entity, seq, seen) in end.records.iter().rev() {
        let request = &history.requests[seen.request];
        if request.lossy || !placed.insert(seen.request) {
            continue;
        }
        let done = request.acked.map_or(u64::MAX, |(end, ..)| end);
        let (start, number) = (request.start, seen.request);
        let call = Placed { start, end: done, place: *seq, write: true, number };
        calls.entry(*entity).or_default().push(call);
    }
    for (number, request) in history.requests.iter().enumerate() {
        // Add the requests whose events have been deleted.
        let (Some((end, last, _)), false) = (request.acked, request.lossy) else { continue };
        if history.shard(request.entity) == shard && placed.insert(number) {
            let call = Placed { start: request.start, end, place: last, write: true, number };
            calls.entry(request.entity).or_default().push(call);
        }
    }
    for (number, read) in history.reads.iter().enumerate() {
        if history.shard(read.entity) != shard {
            continue;
        }
        reflects(history, end, number)?;
        if read.linearizable {
            let (start, end, place) = (read.start, read.end, read.last);
            let call = Placed { start, end, place, write: false, number };
            calls.entry(read.entity).or_default().push(call);
        }
    }
    calls.into_iter().try_for_each(|(entity, calls)| in_order(history, entity, calls))
}

fn in_order(history: &History, entity: usize, mut calls: Vec<Placed>) -> Found {
    let mut ended = calls.clone();
    ended.sort_by_key(|call| call.end);
    calls.sort_by_key(|call| call.start);
    let mut ended = ended.into_iter().peekable();
    let mut latest: Option<Placed> = None;
    for call in calls {
        while let Some(before) = ended.next_if(|before| before.end < call.start) {
            if latest.is_none_or(|latest| before.place > latest.place) {
                latest = Some(before);
            }
        }
        let Some(before) = latest else { continue };
        if call.place < before.place || (call.write && call.place == before.place) {
            let describe = |call: Placed| {
                let what = if call.write { "request" } else { "read" };
                format!("{what} {} (at {})", call.number, call.place)
            };
            return Err(format!(
                "L: {} of {} started after {} had ended",
                describe(call),
                history.entities[entity],
                describe(before)
            ));
        }
    }
    Ok(())
}

/// Checks that a read saw everything up to its reported position, and lacks only events whose
/// deletion was requested.
fn reflects(history: &History, end: &Replica, number: usize) -> Found {
    let read = &history.reads[number];
    let id = &history.entities[read.entity];
    let upto = end
        .records
        .iter()
        .filter(|(entity, _, seen)| *entity == read.entity && seen.position <= read.reflects);
    if let Some(seq) = upto.map(|(_, seq, _)| *seq).max().filter(|seq| *seq > read.last) {
        return Err(format!(
            "L: read {number} of {id} reflects {}, but saw {} and not {seq}",
            read.reflects, read.last
        ));
    }
    let Some(first) = read.first.filter(|first| first.0 > 1) else { return Ok(()) };
    let requested = |d: &&Deletion| {
        d.entity == read.entity && d.start < read.end && !d.refused && d.to.next() >= first
    };
    match history.deletions.iter().find(requested) {
        Some(_) => Ok(()),
        None => Err(format!(
            "A: read {number} of {id} starts at {first}, but no such deletion was requested"
        )),
    }
}
