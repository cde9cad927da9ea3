//! The pauses with which maintenance stays within the node's
//! [budget for background work](crate::log::state::shared::LogContext::rest_after).

use std::{cell::Cell, sync::atomic::Ordering, time::Duration};

use tokio::time::Instant;

use super::Maintenance;

/// How long a job works between two pauses.
const SLICE: Duration = Duration::from_millis(4);
/// The longest pause, and the most time that one slice is charged for. The worker also has to
/// prepare segments, and to notice when it has fallen behind.
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// The number of merges that may be due for the newest files before the pauses end.
const MERGE_BACKLOG: usize = 3;

impl Maintenance {
    /// Returns [`is_stopped`](Self::is_stopped) for one job, with pauses.
    pub(super) fn paced(&self) -> impl Fn() -> bool {
        let began = Cell::new(Instant::now());
        move || {
            let worked = began.get().elapsed();
            if worked >= SLICE {
                let rest = self.shared.rest_after(worked.min(MAX_PAUSE));
                if !self.is_behind() {
                    self.shared.env.offload.pause(rest.min(MAX_PAUSE));
                }
                began.set(Instant::now());
            }
            self.is_stopped()
        }
    }

    /// Returns whether pauses would soon cost more than they save: appends would wait for a seal,
    /// lookups would read many small files, or disk space would run out.
    fn is_behind(&self) -> bool {
        let (config, space) = (&self.shared.config, &self.shared.space);
        let set = self.shared.files.now();
        let segment_bytes = self.shared.segment_bytes();
        let is_half_used = space.active.load(Ordering::Acquire) < segment_bytes / 2;
        let full = set.live.len().saturating_sub(1) + usize::from(is_half_used);
        let backlog = MERGE_BACKLOG * config.fan_in;
        let newest = set.sealed.iter().rev().take(backlog);
        let unmerged = newest.take_while(|it| it.size() <= segment_bytes * 3 / 2).count();
        full > self.shared.unsealed_segments() + 1
            || self.shared.sealing_is_due(config.unsealed_segments + usize::from(!is_half_used))
            || unmerged == backlog
            || space.allocation_error().is_some()
    }
}
