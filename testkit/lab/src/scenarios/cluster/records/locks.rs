//! Lock and semaphore holders, as recorded during a run.

use duractor::coordination::{Guard, Session};

use crate::scenarios::{cluster::history::Moment, prelude::*};

/// Recorded state of all locks and the resources that they protect.
#[derive(Default)]
pub(crate) struct Locks {
    pub(crate) inner: Mutex<BTreeMap<String, LockState>>,
    /// Maps a held lock's number and token to the lock that its holder is waiting for.
    pub(crate) nested: Mutex<BTreeMap<(usize, u64), usize>>,
}

#[derive(Default)]
pub(crate) struct LockState {
    /// The tokens granted, with the time at which each client received its token.
    pub(crate) granted: BTreeMap<u64, Moment>,
    pub(crate) holders: BTreeMap<u64, (Arc<Guard>, Boot)>,
    /// The highest token that the resource has seen.
    pub(crate) highest: u64,
}

/// A lock or semaphore that a client uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LockId {
    pub(crate) number: usize,
    /// Number of permits; 1 for a lock.
    pub(crate) permits: u32,
}

impl LockId {
    pub(crate) fn draw(locks: usize, rng: &mut Rng) -> Self {
        let number = rng.index(locks);
        Self { number, permits: if rng.chance(0.8) { 1 } else { 3 } }
    }

    pub(crate) fn name(self) -> String {
        format!("{}-{}", if self.permits == 1 { "lock" } else { "semaphore" }, self.number)
    }

    pub(crate) async fn take(
        self,
        session: Session,
        permits: u32,
        wait: Duration,
    ) -> Result<Guard, CoordinationError> {
        match self.permits {
            1 => session.lock(&self.name())?.try_acquire(wait).await,
            all => session.semaphore(&self.name(), all)?.try_acquire(permits, wait).await,
        }
    }
}

impl Locks {
    /// Records a grant to a client that requested it at `begun`.
    pub(crate) fn granted(
        &self,
        target: LockId,
        guard: &Arc<Guard>,
        boot: Boot,
        (begun, now): (Moment, Moment),
    ) -> Result<(), String> {
        let (name, token) = (target.name(), guard.token());
        let mut all = self.inner.lock();
        let one = all.entry(name.clone()).or_default();
        let later = one.granted.range(token..).find(|(_, granted_at)| **granted_at < begun);
        if let Some((later, _)) = later {
            return Err(format!(
                "W: {name} was granted with token {token} after being granted with token {later}"
            ));
        }
        if one.granted.insert(token, now).is_some() {
            return Err(format!("W: {name} was granted twice with token {token}"));
        }
        one.holders.insert(token, (guard.clone(), boot));
        Self::check_exclusive(target, one)
    }

    /// Checks that the current holders do not exceed the permits.
    pub(crate) fn check_exclusive(target: LockId, one: &LockState) -> Result<(), String> {
        let held = one.holders.values().filter(|(guard, _)| guard.is_held());
        let held: Vec<_> =
            held.map(|(guard, boot)| (guard.token(), guard.permits(), *boot)).collect();
        let permits: u32 = held.iter().map(|(_, permits, _)| permits).sum();
        if permits <= target.permits {
            return Ok(());
        }
        Err(format!(
            "W: {} has too many holders at once (token, permits, process): {held:?}",
            target.name()
        ))
    }

    /// Writes as a holder and returns whether the resource accepted the write.
    pub(crate) fn write(&self, target: LockId, guard: &Guard) -> Result<bool, String> {
        let mut all = self.inner.lock();
        let one = all.entry(target.name()).or_default();
        Self::check_exclusive(target, one)?;
        let (token, highest) = (guard.token(), one.highest);
        one.highest = highest.max(token);
        if token < highest && target.permits == 1 && guard.is_held() {
            return Err(format!(
                "W: {} is reported as held with token {token}, but the resource has seen token \
                 {highest}",
                target.name()
            ));
        }
        Ok(token >= highest)
    }

    pub(crate) fn nested(&self) -> MutexGuard<'_, BTreeMap<(usize, u64), usize>> {
        self.nested.lock()
    }

    /// Returns whether a lock's holder is part of a wait-for cycle.
    pub(crate) fn is_cycle(&self, held: (usize, u64)) -> bool {
        let nested = self.nested();
        let Some(wanted) = nested.get(&held) else { return false };
        let mut reached = BTreeSet::from([*wanted]);
        loop {
            let next = nested.iter().filter(|((lock, _), _)| reached.contains(lock));
            let next: Vec<_> = next.map(|(_, wanted)| *wanted).collect();
            let before = reached.len();
            reached.extend(next);
            if reached.len() == before {
                return reached.contains(&held.0);
            }
        }
    }

    /// Records the outcome of a holder's wait for a second lock. The wait of an ended session or
    /// process may stay visible to others until its lease expires.
    pub(crate) fn waited(
        &self,
        held: (usize, u64),
        taken: Option<&Result<Guard, CoordinationError>>,
    ) {
        if matches!(taken, Some(Ok(_) | Err(CoordinationError::Deadlock { .. }))) {
            self.nested().remove(&held);
        }
    }

    pub(crate) fn remove_holder(&self, target: LockId, token: u64) {
        if let Some(one) = self.inner.lock().get_mut(&target.name()) {
            one.holders.remove(&token);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A deadlock that a holder saw is still real after the other holder's session has ended.
    #[test]
    fn wait_of_ended_session_stays_in_cycle() {
        let locks = Locks::default();
        locks.nested().extend([((0, 1), 1), ((1, 2), 0)]);
        locks.waited((1, 2), Some(&Err(CoordinationError::SessionEnded)));
        assert!(locks.is_cycle((0, 1)));
        let cycle = Vec::new();
        locks.waited((1, 2), Some(&Err(CoordinationError::Deadlock { cycle })));
        assert!(!locks.is_cycle((0, 1)));
    }
}
