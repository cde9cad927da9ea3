//! Deadlock detection: finds cycles of sessions that wait for each other.
//!
//! A session that has waited for a lock for some time traverses the wait-for graph itself. It goes
//! from the lock to its holder, which reports what it waits for with every renewal, from there to
//! that lock's holder, and so on.
//!
//! A path that leads back to the session was not observed atomically, so it may not be a deadlock.
//! The session therefore repeats the traversal until it sees the same holding and waiting tickets
//! in reports made after the first traversal ended. A ticket that waits at two instants also waits
//! between them, so the whole cycle existed at the end of the first traversal, and it cannot
//! resolve itself. The session that began waiting last then aborts.
//!
//! Only locks are followed, and only sessions that report what they wait for. If several tasks
//! share a session, one may wait while another continues and releases the lock.

use std::{collections::BTreeSet, time::Duration};

use duractor_journal::Tenant;
use tokio::time::{Instant, sleep};

use super::{
    ids::{SessionId, Ticket},
    permits::{Blocked, Blocker, Flavor, Locks, Permits, Waits},
    session::Inner,
};

/// How long a session waits for a lock before deadlock detection starts.
const DETECTION_DELAY: Duration = Duration::from_secs(1);
/// The maximum length of a detectable cycle.
const MAX_LENGTH: usize = 16;
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// A holder on the path, and what it waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Step {
    /// The lock that is held.
    lock: String,
    holder: Ticket,
    label: String,
    /// The lock that the holder waits for, the waiting ticket, and when the wait began.
    wait: Option<(String, u64, u64)>,
}

/// A cycle, and whether all reports behind it were made after a given instant.
struct Cycle {
    steps: Vec<Step>,
    fresh: bool,
}

/// Completes when the session, waiting for `lock` with `ticket`, is deadlocked and must abort.
/// Returns a description of each holder in the cycle.
pub(super) async fn detect_deadlock(
    session: &Inner,
    lock: &str,
    ticket: Ticket,
    since_ms: u64,
) -> Vec<String> {
    sleep(DETECTION_DELAY).await;
    let mut first: Option<(Vec<Step>, Instant)> = None;
    loop {
        let seen = first.as_ref().map(|(_, end)| *end);
        let cycle = find_cycle(session, lock, ticket, seen).await;
        match (cycle, &first) {
            (None, _) => first = None,
            (Some(cycle), Some((steps, _))) if cycle.steps == *steps => {
                if cycle.fresh && is_youngest(steps, (since_ms, session.id, ticket.number)) {
                    return steps.iter().map(describe).collect();
                }
            }
            (Some(cycle), _) => first = Some((cycle.steps, Instant::now())),
        }
        sleep(session.ttl / 3).await;
    }
}

fn describe(step: &Step) -> String {
    let Step { lock, holder, label, .. } = step;
    let name = if label.is_empty() { holder.session.to_string() } else { label.clone() };
    format!("{name} holds {:?}", Tenant::split_key(lock).1)
}

/// Returns whether this session, the last holder in `steps`, was the last in the cycle to begin
/// waiting.
fn is_youngest(steps: &[Step], me: (u64, SessionId, u64)) -> bool {
    let waits = steps.iter().filter_map(|step| {
        let (_, ticket, since_ms) = step.wait.as_ref()?;
        Some((*since_ms, step.holder.session, *ticket))
    });
    waits.into_iter().all(|other| other <= me)
}

/// Follows the chain of waiting holders from the lock that `mine` waits for. Returns the cycle if
/// the chain leads back to this session.
async fn find_cycle(
    session: &Inner,
    lock: &str,
    mine: Ticket,
    seen: Option<Instant>,
) -> Option<Cycle> {
    let mut path = Cycle { steps: Vec::new(), fresh: seen.is_some() };
    let mut known = BTreeSet::new();
    let mut lock = lock.to_owned();
    while path.steps.len() < MAX_LENGTH {
        let asked = Instant::now();
        let entity = session.entity::<Permits<Locks>>(&lock).ok()?;
        let blocker = entity.ask(Blocked {}).timeout(REPLY_TIMEOUT).await.ok()?.pop()?;
        let Blocker { ticket, label, waits, age_ms } = blocker;
        let mut step = Step { lock, holder: ticket, label, wait: None };
        if ticket.session == session.id {
            if !closes_cycle(ticket, mine, session.wants(entity.id(), ticket)) {
                return None;
            }
            path.steps.push(step);
            return Some(path);
        }
        // This cycle does not include this session. Its own members will detect it.
        if !known.insert(ticket.session) {
            return None;
        }
        let (_, next, number, since_ms) = waits.into_iter().find(is_lock)?;
        let since = seen.and_then(|seen| asked.checked_duration_since(seen));
        path.fresh &= since.is_some_and(|since| Duration::from_millis(age_ms) < since);
        step.wait = Some((next.clone(), number, since_ms));
        path.steps.push(step);
        lock = next;
    }
    None
}

/// Returns whether the session's own ticket `holder` blocks its waiting ticket `mine`.
fn closes_cycle(holder: Ticket, mine: Ticket, wanted: bool) -> bool {
    // The waiting ticket may already be the holder, with the reply in flight or lost. A ticket that
    // is no longer wanted is being released, or ends with its lease.
    holder != mine && wanted
}

fn is_lock((kind, ..): &Waits) -> bool {
    kind == Locks::KIND
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A session that finds itself as the holder is not deadlocked if the lock's reply was lost or
    /// the holding ticket was abandoned.
    #[test]
    fn self_deadlock_requires_another_wanted_ticket() {
        let ticket = |number| Ticket { session: SessionId(5), era: 0, number };
        assert!(closes_cycle(ticket(1), ticket(2), true));
        assert!(!closes_cycle(ticket(2), ticket(2), true), "the ticket's own reply is in flight");
        assert!(!closes_cycle(ticket(1), ticket(2), false), "the holding ticket was abandoned");
    }

    #[test]
    fn youngest_waiter_aborts() {
        let step = |session, since_ms| Step {
            lock: "a".into(),
            holder: Ticket { session: SessionId(session), era: 0, number: 1 },
            label: String::new(),
            wait: Some(("b".into(), 2, since_ms)),
        };
        let me = SessionId(5);
        assert!(is_youngest(&[], (1, me, 2)), "the session waits for itself");
        assert!(is_youngest(&[step(7, 10), step(8, 11)], (12, me, 2)));
        assert!(!is_youngest(&[step(7, 10), step(8, 13)], (12, me, 2)));
        // If two sessions began waiting at the same time, exactly one aborts.
        assert!(
            is_youngest(&[step(4, 12)], (12, me, 2)) != is_youngest(&[step(6, 12)], (12, me, 2))
        );
    }
}
