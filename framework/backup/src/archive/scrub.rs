//! Repairing redundant locations, and reporting how many more of them can fail.
//!
//! Only what the newest manifest needs is repaired. Anything else may be left over in a location
//! that missed its deletion, and is swept again.

use std::time::Duration;

use duractor_journal::backoff::Backoff;
use tokio::time::{Instant, sleep, timeout};

use super::{claim::HEARTBEAT, session::Session, status::Activity};
use crate::{
    error::BackupError,
    format::{manifest::Manifest, names},
    store::{Redundant, Stalled, Store, StoreError},
};

/// The longest time before a failed repair is repeated, and the least between two complete surveys
/// of locations that seem intact.
const LONG_PAUSE: Duration = Duration::from_secs(600);

/// Returns whether a manifest, or the full backup in the directory `running`, needs an object.
fn is_needed(last: &Manifest, running: Option<&String>, name: &str) -> bool {
    let Some(number) = names::number(name) else { return name == names::HEAD };
    if name.starts_with(names::ERASURES) {
        last.lists_erasures(name)
    } else if name.starts_with(names::FULL) {
        last.all_fulls().map(|full| &full.dir).chain(running).any(|dir| name.starts_with(dir))
    } else {
        last.all_fulls().next().is_none_or(|oldest| number > oldest.after)
    }
}

/// Returns the directories with objects that a survey of `known` has not seen, each with a name
/// that sorts before them.
fn unsurveyed(
    known: Option<&Manifest>,
    last: &Manifest,
    running: Option<&String>,
) -> Vec<(&'static str, String)> {
    let Some(known) = known else {
        let all = [names::ERASURES, names::MANIFESTS, names::FULL, names::DATA];
        return all.map(|dir| (dir, String::new())).into();
    };
    let mut dirs = Vec::new();
    if known.number < last.number {
        dirs.push((names::MANIFESTS, names::manifest(known.number)));
        dirs.push((names::DATA, names::prefix(names::DATA, known.number + 1)));
    }
    if known.erasures != last.erasures {
        dirs.push((names::ERASURES, String::new()));
    }
    let fulls = last.all_fulls().filter(|full| known.all_fulls().all(|it| it != *full));
    let oldest = fulls.map(|full| &full.dir).chain(running).min();
    dirs.extend(oldest.map(|dir| (names::FULL, dir.clone())));
    dirs
}

struct Scrub<'a> {
    session: &'a Session,
    store: &'a Redundant,
    /// The newest manifest whose objects were surveyed, or `None` if all need a survey.
    surveyed: Option<Manifest>,
    survey_error: Option<StoreError>,
    /// The times of the next survey and the next complete one. Each takes a twentieth of the time.
    survey_at: Instant,
    complete_at: Instant,
    /// Until this time, other nodes may still skip a location that has returned.
    settles_at: Option<Instant>,
    stalled: Stalled,
    retry_at: Instant,
    backoff: Backoff,
}

impl Session {
    pub(super) async fn keep_scrubbing(&self) {
        let context = &self.context;
        let Some(store) = &context.location.redundant else { return };
        context.state().status.spare_locations = None;
        let now = Instant::now();
        let mut scrub = Scrub {
            session: self,
            store,
            surveyed: None,
            survey_error: None,
            survey_at: now,
            complete_at: now,
            settles_at: None,
            stalled: Stalled::default(),
            retry_at: now,
            backoff: Backoff { delay: HEARTBEAT, max: LONG_PAUSE },
        };
        context.until(|| self.work().last.as_ref().map(drop)).await;
        loop {
            match scrub.round().await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => scrub.publish(0, Some(error.0)),
            }
            let is_intact = context.state().status.spare_locations == Some(store.parity());
            if is_intact {
                let found = context.until(|| store.has_findings().then_some(()));
                let _ = timeout(context.watch_interval(), found).await;
            } else {
                sleep(HEARTBEAT).await;
            }
        }
    }
}

impl Scrub<'_> {
    /// Checks the locations, and repairs for a few seconds. Returns whether more can be repaired.
    async fn round(&mut self) -> Result<bool, StoreError> {
        let has_returned = self.store.inspect().await?;
        let now = Instant::now();
        if has_returned {
            let has_reported = self.session.context.state().status.spare_locations.is_some();
            self.settles_at = has_reported.then(|| now + Redundant::MAX_SKIP);
            (self.survey_at, self.complete_at, self.retry_at) = (now, now, now);
            self.session.change(|work| work.sweep_expired = true);
        }
        if now >= self.complete_at {
            self.surveyed = None;
        }
        if now >= self.survey_at {
            self.survey().await?;
        }
        let is_retry = now >= self.retry_at;
        if is_retry {
            self.stalled = Stalled::default();
        }
        let has_more = self.store.has_findings() && self.repair().await?;
        if self.stalled.reason.is_none() {
            self.backoff.delay = HEARTBEAT;
        } else if is_retry {
            self.retry_at = Instant::now() + self.backoff.advance();
        }
        self.report(self.settles_at.is_none()).await?;
        Ok(has_more)
    }

    /// Finds the missing fragments by listing the locations.
    async fn survey(&mut self) -> Result<(), StoreError> {
        let began = Instant::now();
        let (last, running) = {
            let work = self.session.work();
            (work.last.clone(), work.running.clone())
        };
        let Some(last) = last else { return Ok(()) };
        let is_complete = self.surveyed.is_none();
        if is_complete {
            // The head shows a location that was away, long before a large survey ends.
            self.store.get(names::HEAD).await?;
            self.report(false).await?;
        }
        // Later objects may still be on their way.
        let is_due = |name: &str| {
            names::number(name) <= Some(last.number) && is_needed(&last, running.as_ref(), name)
        };
        self.survey_error = None;
        for (dir, after) in unsurveyed(self.surveyed.as_ref(), &last, running.as_ref()) {
            if let Err(error) = self.store.survey(dir, &after, &is_due).await {
                self.survey_error = Some(error);
            }
        }
        let pause = 20 * began.elapsed();
        if is_complete && self.survey_error.is_none() {
            self.complete_at = Instant::now() + pause.max(LONG_PAUSE);
        } else {
            self.survey_at = Instant::now() + pause;
        }
        if self.survey_error.is_none() {
            self.surveyed = Some(last);
            self.settles_at.take_if(|at| *at <= began);
        }
        Ok(())
    }

    async fn repair(&mut self) -> Result<bool, StoreError> {
        let session = self.session;
        let rate = session.context.settings.bytes_per_s;
        let is_wanted = |name: &str| {
            let work = session.work();
            work.last.as_ref().is_some_and(|last| is_needed(last, work.running.as_ref(), name))
        };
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

    /// Publishes the redundancy. If the findings are incomplete, publishes it only as a problem.
    async fn report(&self, is_complete: bool) -> Result<(), StoreError> {
        let mut redundancy = self.store.redundancy().await?;
        let stalled = self.stalled.reason.as_ref().filter(|_| self.store.has_findings());
        let obstacles = self.survey_error.iter().chain(stalled);
        redundancy.faults.extend(obstacles.map(|error| format!("cannot repair: {error}")));
        let problem = (!redundancy.faults.is_empty()).then(|| redundancy.to_string());
        if is_complete && problem.is_none() {
            self.store.mark_level().await?;
        }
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
