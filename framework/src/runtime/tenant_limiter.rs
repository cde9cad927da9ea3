//! The rate limits of tenants: a token bucket for each tenant that has sent commands recently.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::config::TenantsSection;

/// The most buckets. While all are in use, further tenants are not limited.
const MAX_BUCKETS: usize = 1 << 16;
/// How often the full buckets are dropped.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The longest burst, which keeps instants from overflowing.
const MAX_BURST: Duration = Duration::from_secs(3600);
/// The most tenants whose rejections are counted separately.
const MAX_LABELS: usize = 100;
/// The label of all other tenants. It is not a valid name.
const OTHERS: &str = "(other)";

/// A node's rate limits and buckets.
#[derive(Default)]
pub(crate) struct TenantLimiter {
    /// Whether the default tenant, and any named tenant, has a limit. Otherwise no lock is taken.
    limits_default: AtomicBool,
    limits_named: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    commands_per_s: u32,
    overrides: BTreeMap<String, u32>,
    burst: Duration,
    /// When each bucket will be full again. A full bucket needs no entry.
    full_at: BTreeMap<String, Instant>,
    swept: Option<Instant>,
    rejections: BTreeMap<String, u64>,
    other_rejections: u64,
}

impl TenantLimiter {
    /// Replaces the limits, and fills all buckets.
    pub(crate) fn configure(&self, settings: &TenantsSection) {
        let mut state = self.state.lock();
        let overrides = settings.overrides.iter();
        state.overrides = overrides.map(|it| (it.tenant.to_string(), it.commands_per_s)).collect();
        state.commands_per_s = settings.commands_per_s;
        state.burst = Duration::from_millis(settings.burst_ms).min(MAX_BURST);
        state.full_at.clear();
        let overridden = |is_default| {
            let mut limits = settings.overrides.iter();
            limits.any(|it| it.tenant.is_default() == is_default && it.commands_per_s > 0)
        };
        self.limits_default.store(overridden(true), Relaxed);
        self.limits_named.store(settings.commands_per_s > 0 || overridden(false), Relaxed);
    }

    /// Returns whether a tenant may have a limit. `None` is the default tenant.
    pub(crate) fn may_limit(&self, tenant: Option<&str>) -> bool {
        if tenant.is_some() { &self.limits_named } else { &self.limits_default }.load(Relaxed)
    }

    /// Admits all of a tenant's `commands`, or returns how long it has to wait.
    ///
    /// One token admits them all and leaves the bucket in debt, so a group that is larger than the
    /// burst is not rejected forever.
    pub(crate) fn admit(&self, tenant: &str, commands: u32, now: Instant) -> Result<(), Duration> {
        let state = &mut *self.state.lock();
        let rate = state.overrides.get(tenant).copied().unwrap_or(state.commands_per_s);
        let Some(interval) = Duration::from_secs(1).checked_div(rate) else { return Ok(()) };
        if state.swept.is_none_or(|swept| now >= swept + SWEEP_INTERVAL) {
            state.full_at.retain(|_, full_at| *full_at > now);
            state.swept = Some(now);
        }
        let Some(full_at) = state.full_at.get_mut(tenant) else {
            if state.full_at.len() < MAX_BUCKETS {
                state.full_at.insert(tenant.to_owned(), now + interval * commands);
            }
            return Ok(());
        };
        let wait = full_at.saturating_duration_since(now + state.burst.saturating_sub(interval));
        if wait.is_zero() {
            *full_at = (*full_at).max(now) + interval * commands;
            return Ok(());
        }
        state.count_rejection(tenant);
        Err(wait)
    }

    /// Returns the number of rejections for each label.
    pub(crate) fn rejections(&self) -> Vec<(String, u64)> {
        let state = self.state.lock();
        let others = (OTHERS.to_owned(), state.other_rejections);
        state.rejections.clone().into_iter().chain([others]).collect()
    }
}

impl State {
    fn count_rejection(&mut self, tenant: &str) {
        if let Some(count) = self.rejections.get_mut(tenant) {
            *count += 1;
        } else if self.rejections.len() < MAX_LABELS {
            self.rejections.insert(tenant.to_owned(), 1);
        } else {
            self.other_rejections += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limiter(commands_per_s: u32) -> TenantLimiter {
        let limiter = TenantLimiter::default();
        limiter.configure(&TenantsSection::per_second(commands_per_s));
        limiter
    }

    #[test]
    fn group_larger_than_the_burst_is_admitted_and_paid_for() {
        let (limiter, start) = (limiter(10), Instant::now());
        assert_eq!(limiter.admit("a", 30, start), Ok(()));
        assert_eq!(limiter.admit("a", 1, start), Err(Duration::from_millis(2100)));
        assert_eq!(limiter.admit("a", 1, start + Duration::from_millis(2100)), Ok(()));
    }

    #[test]
    fn buckets_and_labels_are_bounded() {
        let (limiter, start) = (limiter(1), Instant::now());
        for tenant in (0..MAX_BUCKETS + 10).map(|n| n.to_string()) {
            assert_eq!(limiter.admit(&tenant, 1, start), Ok(()));
        }
        assert_eq!(limiter.state.lock().full_at.len(), MAX_BUCKETS);
        assert!((0..150).all(|n| limiter.admit(&n.to_string(), 1, start).is_err()));
        let rejections = limiter.rejections();
        assert_eq!(rejections[MAX_LABELS..], [(OTHERS.to_owned(), 50)]);
        assert_eq!(limiter.admit("0", 1, start + SWEEP_INTERVAL), Ok(()));
        assert_eq!(limiter.state.lock().full_at.len(), 1);
    }
}
