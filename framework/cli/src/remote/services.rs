//! Locks, singletons, schedules and open transactions.

use duractor_admin::api::{LockPage, Schedules, Singletons, Transactions};

use super::{
    Remote,
    entities::tenant_name,
    paging::{Extent, Page, Paging, note_skipped},
};
use crate::{
    client::Route,
    describe::entity_name,
    failure::Result,
    output::row,
    text::{duration, list, optional, time, yes_no},
};

impl Page for LockPage {
    fn extent(&self) -> Extent<'_> {
        Extent { rows: self.locks.len(), next: self.next.clone(), skipped: &self.unreachable }
    }
}

impl Remote<'_> {
    pub(crate) async fn locks(&self, paging: Paging) -> Result {
        self.show_pages(Route::api("locks"), paging, |out, pages: &[LockPage]| {
            let rows = pages.iter().flat_map(|page| &page.locks).map(|lock| {
                let held: u64 = lock.holders.iter().map(|it| u64::from(it.permits)).sum();
                let holders = lock.holders.iter().map(|it| {
                    let since = time(it.since_ms);
                    format!("{} on node {} since {since} (token {})", it.label, it.node, it.token)
                });
                let what = if lock.semaphore { "semaphore" } else { "lock" };
                let held = format!("{held} of {}", lock.permits);
                let tenant = tenant_name(lock.tenant.as_ref());
                row![tenant, lock.name, what, held, lock.waiters, list(holders)]
            });
            let header = ["TENANT", "NAME", "TYPE", "HELD", "WAITERS", "HOLDERS"];
            out.table(header, rows, "No lock is in use.");
        })
        .await
    }

    pub(crate) async fn singletons(&self) -> Result {
        self.show(Route::api("singletons"), |out, all: &Singletons| {
            let rows = all.singletons.iter().map(|it| {
                let node = optional(it.node);
                let since = optional(it.since_ms.map(time));
                row![it.name, it.shard, node, yes_no(it.running), since, it.failures]
            });
            let header = ["NAME", "SHARD", "NODE", "RUNNING", "SINCE", "FAILURES"];
            out.table(header, rows, "No singletons.");
            note_skipped(out, &all.unreachable);
        })
        .await
    }

    pub(crate) async fn schedules(&self) -> Result {
        self.show(Route::api("schedules"), |out, all: &Schedules| {
            let rows = all.schedules.iter().map(|it| {
                let [last, running, next] =
                    [it.last_ms, it.running_ms, it.next_ms].map(|at| optional(at.map(time)));
                let last = last + if it.last_failed { " (failed)" } else { "" };
                row![it.name, it.pattern, it.node, last, running, next]
            });
            let header = ["NAME", "PATTERN", "NODE", "LAST", "RUNNING", "NEXT"];
            out.table(header, rows, "No schedules.");
            note_skipped(out, &all.unreachable);
        })
        .await
    }

    pub(crate) async fn transactions(&self, limit: Option<usize>) -> Result {
        self.show(Route::api("transactions").query("limit", limit), |out, all: &Transactions| {
            let rows = all.transactions.iter().map(|it| {
                let participants = list(it.participants.iter().map(entity_name));
                row![it.id, duration(it.age_ms), it.coordinator_shard, participants]
            });
            out.table(["ID", "AGE", "SHARD", "PARTICIPANTS"], rows, "No open transactions.");
            note_skipped(out, &all.unreachable);
            if all.truncated {
                out.note("There are more: raise --limit.");
            }
        })
        .await
    }
}
