//! Checking that a location can restore everything that it lists.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use duractor::restore::RestoreTarget;
use duractor_journal::{EntityId, EventRecord, Journal, ReplayRange};
use futures_util::{StreamExt, TryStreamExt, future::BoxFuture, stream};

use crate::{
    catalog::Catalog,
    error::BackupError,
    format::{
        erasures::Erasures,
        manifest::{Full, Manifest, ObjectRef},
    },
    location::Location,
    restore::{
        OnProgress, Progress, Target,
        apply::batches,
        plan::{CONCURRENCY, Part, Plan},
    },
};

/// A verification that is ready to run. Created by [`Location::verify`].
#[must_use = "nothing is verified until `run` is called"]
pub struct Verify {
    location: Location,
    scratch: Option<PathBuf>,
    on_progress: OnProgress,
}

/// The result of a verification.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Verified {
    /// What the location lists.
    pub catalog: Catalog,
    /// The number of data objects that were read.
    pub objects: u64,
    /// Their stored size.
    pub bytes: u64,
    /// The number of events that a deep verification found again in the restored data.
    pub compared: Option<u64>,
    /// The objects that are missing or damaged, and any difference that a deep verification found.
    pub problems: Vec<BackupError>,
}

impl Verified {
    /// Records a lost object. Any other error ends the verification.
    fn note<T>(&mut self, result: Result<T, BackupError>) -> Result<Option<T>, BackupError> {
        match result {
            Err(error) if error.is_loss() || matches!(error, BackupError::Mismatch { .. }) => {
                self.problems.push(error);
                Ok(None)
            }
            other => other.map(Some),
        }
    }
}

impl Location {
    /// Prepares a verification, which reads every object that any restore point needs.
    pub fn verify(&self) -> Verify {
        Verify { location: self.clone(), scratch: None, on_progress: Arc::new(|_| {}) }
    }
}

impl Verify {
    /// Also restores the newest point into this empty directory, and compares each event there with
    /// the backup. The caller removes the directory afterwards.
    pub fn deep(self, scratch: impl Into<PathBuf>) -> Self {
        Self { scratch: Some(scratch.into()), ..self }
    }

    /// Sets a function that is called as the verification progresses. The restore of a deep one
    /// starts again from 0.
    pub fn on_progress(self, on_progress: impl Fn(Progress) + Send + Sync + 'static) -> Self {
        Self { on_progress: Arc::new(on_progress), ..self }
    }

    /// Runs the verification. The location is intact if there are no [`Verified::problems`].
    ///
    /// # Errors
    ///
    /// Fails if the location has no complete backup, its catalog or the store cannot be read, or the
    /// key does not fit.
    pub fn run(self) -> BoxFuture<'static, Result<Verified, BackupError>> {
        Box::pin(async move {
            loop {
                let verified = self.check_objects().await?;
                if verified.problems.is_empty() {
                    return self.check_restore(verified).await;
                }
                // Retention may have removed the objects meanwhile.
                if self.location.catalog().await?.fulls.first() == verified.catalog.fulls.first() {
                    return Ok(verified);
                }
            }
        })
    }

    async fn check_objects(&self) -> Result<Verified, BackupError> {
        let location = &self.location;
        let (latest, catalog, erasures) = location.latest_with_erasures().await?;
        if catalog.fulls.is_empty() {
            return Err(latest.loss.unwrap_or_else(|| location.empty()));
        }
        let problems = latest.loss.into_iter().collect();
        let mut verified =
            Verified { catalog: Catalog::of(&catalog), problems, ..Verified::default() };
        let mut objects: Vec<ObjectRef> = Vec::new();
        for full in &catalog.fulls {
            let index = location.read_json::<Vec<_>>(&Full::index(&full.dir)).await;
            objects.extend(verified.note(index)?.unwrap_or_default());
        }
        let manifests = stream::iter(needed_manifests(&catalog));
        let mut manifests = manifests.map(|n| location.read_manifest(n)).buffered(CONCURRENCY);
        while let Some(manifest) = manifests.next().await {
            objects.extend(verified.note(manifest)?.into_iter().flat_map(|it| it.objects));
        }
        let parts: Vec<_> =
            objects.into_iter().map(|object| Part { object, compacted: false }).collect();
        let total = parts.iter().map(|part| part.object.bytes).sum();
        for batch in batches(parts.iter()) {
            let checks = (0..batch.len()).map(|n| check(location, &batch[n].object, &erasures));
            let results: Vec<_> = stream::iter(checks).buffered(CONCURRENCY).collect().await;
            for (result, part) in results.into_iter().zip(&batch) {
                verified.note(result)?;
                verified.objects += 1;
                verified.bytes += part.object.bytes;
            }
            (self.on_progress)(Progress { done: verified.bytes, total });
        }
        Ok(verified)
    }

    async fn check_restore(&self, mut verified: Verified) -> Result<Verified, BackupError> {
        let Some(dir) = &self.scratch else { return Ok(verified) };
        let on_progress = self.on_progress.clone();
        let restore = self.location.restore(Target::Latest).on_progress(move |it| on_progress(it));
        let (plan, target, unrecoverable) = restore.write(dir).await?;
        let compared = compare(&self.location, &plan, &target).await;
        target.abandon().await;
        verified.compared = verified.note(compared)?;
        verified.problems.extend(unrecoverable.iter().map(|entity| BackupError::Mismatch {
            reason: format!("no snapshot covers the deleted events of {entity}"),
        }));
        Ok(verified)
    }
}

/// Returns the numbers of the manifests that some restore point needs.
fn needed_manifests(catalog: &Manifest) -> Vec<u64> {
    let mut numbers = Vec::new();
    for fulls in catalog.fulls.chunk_by(|a, b| a.chain == b.chain) {
        let last = catalog.ranges.iter().rfind(|range| range.chain == fulls[0].chain);
        let last = last.map_or(0, |range| range.last.manifest);
        let last = if fulls[0].chain == catalog.chain { catalog.number } else { last };
        numbers.extend(fulls[0].after + 1..=last);
    }
    numbers
}

async fn check(
    location: &Location,
    object: &ObjectRef,
    erasures: &Arc<Erasures>,
) -> Result<(), BackupError> {
    let data = location.read_data(object, erasures.clone()).await?;
    let found = (data.events.len() as u64, data.deletions.len() as u64);
    // The items of erased entities can no longer be read.
    let may_lack = erasures.keys_used && !erasures.erased.is_empty();
    if found != (object.events, object.deletions) && !may_lack {
        return Err(BackupError::damaged(&object.name, "it lacks some of its events"));
    }
    Ok(())
}

/// Reads the backup again, and returns how many of its events the restored journal has.
async fn compare(
    location: &Location,
    plan: &Plan,
    target: &RestoreTarget,
) -> Result<u64, BackupError> {
    let journal = target.journal();
    let mut compared = 0;
    for parts in batches(plan.parts.iter()) {
        let mut entities: BTreeMap<EntityId, Vec<EventRecord>> = BTreeMap::new();
        let batch = plan.read(location, &parts).await?;
        for record in batch.data.into_iter().flat_map(|(data, _)| data.events) {
            entities.entry(record.entity.clone()).or_default().push(record);
        }
        for (entity, records) in entities {
            compared += compare_entity(&*journal, &entity, records).await?;
        }
    }
    Ok(compared)
}

async fn compare_entity(
    journal: &dyn Journal,
    entity: &EntityId,
    mut records: Vec<EventRecord>,
) -> Result<u64, BackupError> {
    let deleted_to = journal.head(entity).await?.deleted_to;
    records.retain(|record| record.seq > deleted_to);
    let (Some(first), Some(last)) = (records.first(), records.last()) else { return Ok(0) };
    let range = ReplayRange { from: first.seq, to: last.seq, max: u64::MAX };
    let restored = journal.replay(entity, range).try_concat().await?;
    let same = |(a, b): (&EventRecord, &EventRecord)| {
        (a.seq, a.timestamp, &a.request, &a.event) == (b.seq, b.timestamp, &b.request, &b.event)
    };
    if restored.len() != records.len() || !records.iter().zip(&restored).all(same) {
        let reason = format!("events {} to {} of {entity} differ", first.seq, last.seq);
        return Err(BackupError::Mismatch { reason });
    }
    Ok(records.len() as u64)
}
