//! Repairing redundant locations, and reporting how many more of them can fail.
//!
//! Only what the newest manifest needs is repaired. Anything else may be left over in a location
//! that missed its deletion, and is swept again.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{claim::HEARTBEAT, session::Session, status::Activity};
use crate::{
    error::BackupError,
    format::{
        manifest::{Full, Manifest},
        names,
    },
    store::{Redundant, Stalled, Store, StoreError},
};

/// The longest time before a failed repair is repeated, and the least between two surveys of
/// locations that seem intact.
const LONG_PAUSE: Duration = Duration::from_secs(600);

fn is_needed(last: &Manifest, name: &str) -> bool {
    let Some(number) = names::number(name) else { return name == names::HEAD };
    if name.starts_with(names::ERASURES) {
        last.lists_erasures(name)
    } else if name.starts_with(names::FULL) {
        last.fulls.iter().any(|full| name.starts_with(&full.dir))
    } else {
        last.fulls.first().is_none_or(|oldest| number > oldest.after)
    }
}

struct Scrub<'a> {
    session: &'a Session,
    store: &'a Redundant,
    /// When the last survey ended, and the pause that limits surveys to a twentieth of the time.
    surveyed: Option<(Instant, Duration)>,
    /// The full backups at that time.
    fulls: Vec<Full>,
    /// Why that survey is incomplete.
    survey_error: Option<StoreError>,
    stalled: Stalled,
    retry_at: Instant,
    backoff: Duration,
}

impl Session {
    pub(super) async fn keep_scrubbing(&self) {
        let context = &self.context;
        let Some(store) = &context.location.redundant else { return };
        context.state().status.spare_locations = None;
        let mut scrub = Scrub {
            session: self,
            store,
            surveyed: None,
            fulls: Vec::new(),
            survey_error: None,
            stalled: Stalled::default(),
            retry_at: Instant::now(),
            backoff: HEARTBEAT,
        };
        loop {
            let last = context.until(|| self.work().last.clone()).await;
            match scrub.round(&last).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => scrub.publish(0, Some(error.0)),
            }
            sleep(HEARTBEAT).await;
        }
    }
}

impl Scrub<'_> {
    /// Checks the locations, and repairs for a few seconds. Returns whether more can be repaired.
    async fn round(&mut self, last: &Manifest) -> Result<bool, StoreError> {
        let session = self.session;
        if self.store.inspect().await? {
            (self.surveyed, self.retry_at) = (None, Instant::now());
            session.change(|work| work.sweep_expired = true);
        }
        let is_suspect =
            self.store.has_findings() || self.survey_error.is_some() || self.fulls != last.fulls;
        let is_due = self.surveyed.is_none_or(|(at, pause)| {
            at.elapsed() >= if is_suspect { pause } else { pause.max(LONG_PAUSE) }
        });
        if is_due {
            self.survey(last).await?;
        }
        let is_retry = Instant::now() >= self.retry_at;
        if is_retry {
            self.stalled = Stalled::default();
        }
        let has_more = self.store.has_findings() && self.repair().await?;
        if self.stalled.reason.is_none() {
            self.backoff = HEARTBEAT;
        } else if is_retry {
            self.retry_at = Instant::now() + self.backoff;
            self.backoff = (2 * self.backoff).min(LONG_PAUSE);
        }
        self.report(true).await?;
        Ok(has_more)
    }

    async fn survey(&mut self, last: &Manifest) -> Result<(), StoreError> {
        let began = Instant::now();
        // The head shows a location that was away, long before a large survey ends.
        self.store.get(names::HEAD).await?;
        self.report(false).await?;
        // Later objects may still be on their way.
        let is_committed =
            |name: &str| names::number(name) <= Some(last.number) && is_needed(last, name);
        self.survey_error = None;
        for dir in [names::ERASURES, names::MANIFESTS, names::FULL, names::DATA] {
            if let Err(error) = self.store.survey(dir, &is_committed).await {
                self.survey_error = Some(error);
            }
        }
        self.surveyed = Some((Instant::now(), 20 * began.elapsed()));
        self.fulls.clone_from(&last.fulls);
        Ok(())
    }

    async fn repair(&mut self) -> Result<bool, StoreError> {
        let session = self.session;
        let rate = session.context.settings.bytes_per_s;
        let is_wanted =
            |name: &str| session.work().last.as_ref().is_some_and(|last| is_needed(last, name));
        let began = Instant::now();
        let mut has_more = true;
        while began.elapsed() < HEARTBEAT {
            let Some(bytes) = self.store.repair_next(&is_wanted, &mut self.stalled).await? else {
                has_more = false;
                break;
            };
            let seconds = if rate == 0 { 0.0 } else { bytes as f64 / rate as f64 };
            sleep(Duration::from_secs_f64(seconds).max(Duration::from_millis(1))).await;
        }
        // Another process may have deleted erasures just before they were repaired.
        session.change(|work| work.sweep_erasures = true);
        Ok(has_more)
    }

    /// Publishes the redundancy. Unless the findings are complete, it is published only as a problem.
    async fn report(&self, is_complete: bool) -> Result<(), StoreError> {
        let mut redundancy = self.store.redundancy().await?;
        let stalled = self.stalled.reason.as_ref().filter(|_| self.store.has_findings());
        let obstacles = self.survey_error.iter().chain(stalled);
        redundancy.faults.extend(obstacles.map(|error| format!("cannot repair: {error}")));
        let problem = (!redundancy.faults.is_empty()).then(|| redundancy.to_string());
        if is_complete || problem.is_some() {
            self.publish(redundancy.spare_locations, problem);
        }
        Ok(())
    }

    fn publish(&self, spare_locations: usize, problem: Option<String>) {
        let context = &self.session.context;
        context.state().status.spare_locations = Some(spare_locations);
        let outcome = problem.map_or(Ok(()), |it| Err(BackupError::unavailable(it)));
        context.note(Activity::Redundancy, outcome);
    }
}
