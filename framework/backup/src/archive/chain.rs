//! Continuous archiving: uploading the changes up to each cut, and committing them in a manifest.

use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};

use duractor_journal::Timestamp;
use futures_util::future::join;
use tokio::time::Instant;

use super::{
    claim::{Claim, diverged},
    session::{Cut, Session, Upload},
    status::Activity,
};
use crate::{
    error::{BackupError, Result},
    format::{
        erasures::Erasures,
        manifest::{CLOCK_STEP, Full, Head, Manifest, Point, Retired},
        names,
    },
    location::Latest,
};

/// The number of waiting cuts that one manifest can commit.
const MAX_POINTS: usize = 256;

/// The writer of a session's manifests.
pub(super) struct Chain<'a> {
    session: &'a Session,
    /// The newest manifest, with this session as its writer. Its points are empty if the next one
    /// begins a chain.
    last: Manifest,
    erasures: Arc<Erasures>,
    /// Snapshots in the archive may be newer than a cut that began before this.
    compacted_at: Option<Instant>,
}

impl<'a> Chain<'a> {
    pub(super) async fn open(
        session: &'a Session,
        mut claim: Claim,
        latest: Latest,
    ) -> Result<Self> {
        let location = &session.context.location;
        let mut kept = latest.manifest.filter(|_| claim != Claim::Fresh);
        let mut erasures = None;
        if let Some(kept) = &mut kept {
            if claim != Claim::NewLineage {
                match location.read_erasures(&kept.erasures).await {
                    Err(error) if error.is_unreadable() => {
                        session.context.note::<()>(Activity::Damage, Err(error));
                        claim = Claim::NewLineage;
                    }
                    read => erasures = Some(Arc::new(read?)),
                }
            }
            match erasures.clone() {
                Some(erasures) if claim == Claim::Continue => {
                    session.work().tip = Some(Arc::new((kept.clone(), erasures)));
                }
                Some(_) => {}
                None => {
                    let erasures = std::mem::take(&mut kept.erasures);
                    kept.retired.push(Retired { chain: kept.chain, erasures });
                }
            }
        }
        let erasures = match erasures {
            Some(erasures) => erasures,
            None => {
                let mut root = [0; 32];
                location.env.entropy.fill_secret(&mut root).map_err(BackupError::unavailable)?;
                Arc::new(Erasures::new(root))
            }
        };
        if latest.highest == 0 {
            // A location with manifests always has a head, so that its loss can be noticed.
            location.put_json(names::HEAD, &Head::default()).await?;
        }
        let writer = session.identity.writer;
        let mut last = Manifest { number: latest.highest, writer, ..kept.unwrap_or_default() };
        if claim != Claim::Continue {
            (last.chain, last.points, last.restorable) = (last.number + 1, Vec::new(), false);
            last.chain_id = Some(location.env.entropy.next_u64());
        }
        Ok(Self { session, last, erasures, compacted_at: None })
    }

    /// Archives cuts until another writer, or this cluster's data, contradicts the location.
    pub(super) async fn run(mut self) -> Result<Infallible> {
        let session = self.session;
        loop {
            let waiting = || session.work().take_cuts(MAX_POINTS, session.context.max_gap());
            self.archive(session.context.until(waiting).await).await?;
        }
    }

    async fn archive(&mut self, cuts: Vec<Cut>) -> Result<()> {
        let session = self.session;
        let began = cuts[0].began;
        let is_behind = |cut: &Cut| {
            cut.point.positions.iter().zip(self.last.positions()).any(|(now, before)| now < before)
        };
        if cuts.iter().any(is_behind) {
            if !planted!(UnprovenHistory) {
                session.identity.disown(self.last.receipt_or_session()).await?;
            }
            return Err(diverged(self.last.time()));
        }
        let newest = self.last.ranges.last().map(|range| range.last.time).unwrap_or_default();
        let newest = newest.max(self.last.time());
        let (points, mut confirmed) = points_of(&cuts, newest);
        let unlist = session.work().unlist.clone();
        let is_settled = self.compacted_at.is_none_or(|at| at < began);
        let (is_first, copied, has_news) = {
            let work = session.work();
            let copied = work.copied.as_ref().filter(|(_, at)| *at < began);
            let has_news = !work.erased.is_subset(&self.erasures.erased) || unlist.is_some();
            (work.last.is_none(), copied.map(|(full, _)| full.clone()), has_news)
        };
        let has_full = self.last.has_full();
        let improves = is_settled && (copied.is_some() || (has_full && !self.last.restorable));
        let work_paused = session.context.node.is_work_paused();
        let has_news = has_news || work_paused != self.last.work_paused;
        let step = self.last.before_step(cuts[0].point.time).filter(|_| has_full && is_settled);
        // A step forward must leave a gap, by which a step back is recognized.
        let has_stepped = points[0].time.since(newest) > session.context.max_gap() + CLOCK_STEP;
        let has_news = has_news || has_stepped || step.is_some();
        let is_idle = points.iter().all(|point| point.positions == self.last.positions());
        if is_idle && !(is_first || improves || has_news || self.last.hides_events) {
            self.last.confirm(confirmed);
            session.change(|work| work.last = Some(self.last.clone()));
            return Ok(());
        }

        let number = self.last.number + 1;
        let location = Some(session.context.location.id());
        let mut next = Manifest { number, points, location, work_paused, ..self.last.clone() };
        let map =
            session.context.node.journal().shard_map().get().prefix(next.positions().len() as u16);
        next.map = Some(map).filter(|map| !map.splits().is_empty());
        let mut upload = match self.last.positions() {
            [] => Upload::default(),
            since => Upload::between(since, &next),
        };
        let prefix = names::prefix(names::DATA, number);
        session.upload(&mut upload, (&prefix, &next.erasures), Activity::Archive, |_| {}).await;
        next.compacted = upload.tasks.iter().any(|task| task.compacted);
        next.objects = upload.objects;
        if next.compacted {
            duractor::sometimes!(true, "backup_compacted_catch_ups");
            self.compacted_at = Some(Instant::now());
            session.work().cuts.clear();
            session.context.change(|state| state.cut_wanted = true);
        }
        next.hides_events = session.work().hidden_at.is_some_and(|at| at >= began);
        if next.hides_events {
            session.context.change(|state| state.cut_wanted = true);
        }
        let is_exact = is_settled && !next.compacted;
        let step = step.filter(|_| is_exact);
        if let Some(end) = step {
            (next.points, confirmed) = points_of(&cuts, end.time);
        }
        let completed = copied.filter(|_| is_exact).and_then(|full| {
            next.list_full(full);
            next.fulls.last().cloned()
        });
        next.restorable = is_exact && (has_full || completed.is_some());
        let settings = &session.context.settings;
        if let Some(end) = step {
            tracing::warn!("unlisting the restore points that were taken while a clock was ahead");
            next.undo_step(end);
            let now = Some(confirmed);
            session.context.change(|state| state.full_wanted = state.full_wanted.min(now));
        } else if next.restorable {
            next.extend_ranges(session.context.max_gap());
        }
        if let Some((full, intact)) = &unlist {
            next.unlist(full, *intact);
        }
        let horizon = next.horizon(session.context.now(), Duration::from_millis(settings.keep_ms));
        next.retain(settings.keep_count, horizon);
        // Rewriting them with each full backup lets a rotated encryption key be retired.
        self.store_erasures(&mut next, completed.is_some()).await?;
        let receipt = session.context.retry(Activity::Archive, || session.identity.receipt(&next));
        let (receipt, is_in_place) = join(receipt, session.expect_tip()).await;
        is_in_place?;
        next.receipt = Some(receipt);
        self.commit(&next, is_first).await?;

        next.confirm(confirmed);
        let before = std::mem::replace(&mut self.last, next.clone());
        session.change(|work| {
            work.sweep_expired |= is_first || before.all_fulls().ne(next.all_fulls());
            work.sweep_erasures |= before.erasures != next.erasures;
            work.tip = Some(Arc::new((next.clone(), self.erasures.clone())));
            work.last = Some(next);
            if work.unlist == unlist {
                work.unlist = None;
            }
            if completed.is_some() {
                (work.running, work.copied) = (None, None);
            }
        });
        if let Some(Full { name, bytes, events, .. }) = completed {
            duractor::sometimes!(true, "backup_fulls");
            tracing::info!(name, bytes, events, "the full backup is complete");
        }
        Ok(())
    }

    async fn store_erasures(&mut self, next: &mut Manifest, always: bool) -> Result<()> {
        let context = &self.session.context;
        let location = &self.session.context.location;
        let (erased, keys_used): (BTreeSet<_>, _) = {
            let mut work = self.session.work();
            (std::mem::take(&mut work.erased), work.keys_used)
        };
        let is_same =
            erased.is_subset(&self.erasures.erased) && keys_used <= self.erasures.keys_used;
        if is_same && !always && !next.erasures.is_empty() {
            return Ok(());
        }
        Arc::make_mut(&mut self.erasures).update(&erased, keys_used);
        let name = names::unique(&names::prefix(names::ERASURES, next.number), context.random());
        context.retry(Activity::Archive, || location.put_erasures(&name, &self.erasures)).await;
        next.erasures = name;
        Ok(())
    }

    /// Creates a manifest, unless another writer has created one with its number.
    async fn commit(&self, next: &Manifest, is_first: bool) -> Result<()> {
        let context = &self.session.context;
        let location = &self.session.context.location;
        let create = || location.create_manifest(next);
        let attempt = || async {
            // An earlier attempt may have succeeded without a response.
            Ok(create().await? || location.read_manifest(next.number).await? == *next)
        };
        if !context.retry(Activity::Archive, attempt).await {
            return Err(BackupError::unavailable("another writer has continued the backups"));
        }
        // One repeated write also succeeds if the location has just been emptied.
        let probe = async { Ok::<_, BackupError>(create().await? && create().await?) };
        if is_first && let Ok(is_replaced) = probe.await {
            let reason = "it ignores conditional writes, so two writers could damage the backups";
            let unsafe_store = is_replaced.then(|| BackupError::unavailable(reason));
            context.note(Activity::Probe, unsafe_store.map_or(Ok(()), Err));
        }
        Ok(())
    }
}

/// Returns the distinct points of cuts with times that increase from `time`, and that of the last cut.
fn points_of(cuts: &[Cut], mut time: Timestamp) -> (Vec<Point>, Timestamp) {
    let mut points = Vec::<Point>::new();
    for Cut { point, .. } in cuts {
        time = point.time.max(Timestamp(time.0 + 1));
        if points.last().is_none_or(|last| last.positions != point.positions) {
            points.push(Point { time, positions: point.positions.clone() });
        }
    }
    (points, time)
}
