//! Checking that a location can restore everything that it lists.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
};

use duractor::restore::RestoreTarget;
use duractor_journal::{EntityId, EventRecord, Journal, ReplayRange};
use futures_util::{StreamExt, TryStreamExt, future::BoxFuture, stream};

use crate::{
    catalog::Catalog,
    error::BackupError,
    format::{
        data::Data,
        erasures::Erasures,
        manifest::{Full, ObjectRef},
        names,
    },
    location::{Location, request},
    mixed::{Continuity, Step},
    restore::{
        Destination, OnProgress, Progress, Target,
        apply::batches,
        plan::{CONCURRENCY, Part, Plan},
    },
    store::Redundancy,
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
    /// The objects that are missing or damaged, any sign that a chain mixes two histories, and any
    /// difference that a deep verification found.
    pub problems: Vec<BackupError>,
    /// The state of [redundant](Location::redundant()) locations. Their faults are not `problems`
    /// as long as every object can be rebuilt.
    pub redundancy: Option<Redundancy>,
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
        Verify { location: self.patient(), scratch: None, on_progress: Arc::new(|_| {}) }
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
                let (verified, fulls) = self.check_objects().await?;
                if verified.problems.is_empty() {
                    return self.check_restore(verified).await;
                }
                // Retention or a repair may have removed the objects meanwhile.
                let newest = self.location.latest().await?.manifest.unwrap_or_default();
                if newest.all_fulls().take(fulls.len()).eq(&fulls) {
                    return Ok(verified);
                }
            }
        })
    }

    /// Also returns the full backups that it has checked.
    async fn check_objects(&self) -> Result<(Verified, Vec<Full>), BackupError> {
        let location = &self.location;
        let (latest, catalog, erasures) = location.latest_with_erasures().await?;
        let fulls: Vec<_> = catalog.all_fulls().cloned().collect();
        if fulls.is_empty() {
            return Err(latest.loss.unwrap_or_else(|| location.empty()));
        }
        let problems = latest.loss.into_iter().collect();
        let mut verified =
            Verified { catalog: Catalog::of(&catalog), problems, ..Verified::default() };
        let mut keys = BTreeMap::new();
        // Each part has its chain, and its manifest unless it belongs to a full backup.
        let mut parts = Vec::new();
        let mut origins = Vec::new();
        let mut add = |objects: Vec<ObjectRef>, chain: u64, manifest: Option<u64>| {
            origins.extend(objects.iter().map(|_| (chain, manifest)));
            parts.extend(objects.into_iter().map(|object| Part { object, compacted: false }));
        };
        let (mut dirs, mut numbers) = (BTreeSet::new(), BTreeSet::new());
        for full in &fulls {
            let found = location.erasures_of(&catalog, &erasures, full.chain).await;
            let Some(found) = verified.note(found)? else { continue };
            keys.insert(full.chain, found);
            if dirs.insert(full.dir.clone()) {
                let index = location.read_json::<Vec<_>>(&Full::index(&full.dir)).await;
                add(verified.note(index)?.unwrap_or_default(), full.chain, None);
            }
            numbers.extend(catalog.needed_with(full));
        }
        let mut steps = Vec::new();
        let manifests = stream::iter(numbers);
        let mut manifests = manifests.map(|n| location.read_manifest(n)).buffered(CONCURRENCY);
        while let Some(manifest) = manifests.next().await {
            let Some(manifest) = verified.note(manifest)? else { continue };
            steps.push(Step::of(&manifest));
            add(manifest.objects, manifest.chain, Some(manifest.number));
        }

        let mut continuity = Continuity::new(catalog.map_of(catalog.positions()).initial());
        let total = parts.iter().map(|part| part.object.bytes).sum();
        for batch in batches(parts.iter()) {
            let origins = &origins[verified.objects as usize..];
            let keys = |n: usize| keys.get(&origins[n].0).unwrap_or(&erasures).clone();
            let checks = (0..batch.len()).map(|n| check(location, &batch[n].object, keys(n)));
            let results: Vec<_> = stream::iter(checks).buffered(CONCURRENCY).collect().await;
            for (n, result) in results.into_iter().enumerate() {
                if let Some(data) = verified.note(result)? {
                    continuity.add(origins[n], &data);
                }
                verified.objects += 1;
                verified.bytes += batch[n].object.bytes;
            }
            (self.on_progress)(Progress { done: verified.bytes, total });
        }
        if verified.problems.is_empty() {
            verified.note(continuity.finish(&steps))?;
        }
        if let Some(store) = &location.redundant {
            store.recheck().await;
            let found = location.retry(|| request(names::LAYOUT, Box::pin(store.redundancy())));
            verified.redundancy = Some(found.await?);
        }
        Ok((verified, fulls))
    }

    async fn check_restore(&self, mut verified: Verified) -> Result<Verified, BackupError> {
        let Some(dir) = &self.scratch else { return Ok(verified) };
        let on_progress = self.on_progress.clone();
        let restore = self.location.restore(Target::Latest).on_progress(move |it| on_progress(it));
        let (plan, target, unrecoverable) =
            restore.write_to(&Destination::Directory(dir.clone())).await?;
        let compared = compare(&self.location, &plan, &target).await;
        target.abandon().await;
        verified.compared = verified.note(compared)?;
        verified.problems.extend(unrecoverable.iter().map(|entity| BackupError::Mismatch {
            reason: format!("no snapshot covers the deleted events of {entity}"),
        }));
        Ok(verified)
    }
}

async fn check(
    location: &Location,
    object: &ObjectRef,
    erasures: Arc<Erasures>,
) -> Result<Data, BackupError> {
    let data = location.read_data(object, erasures.clone()).await?;
    let found = (data.events.len() as u64, data.deletions.len() as u64);
    // The items of erased entities can no longer be read.
    let may_lack = erasures.keys_used && !erasures.erased.is_empty();
    if found != (object.events, object.deletions) && !may_lack {
        return Err(BackupError::damaged(&object.name, "it lacks some of its events"));
    }
    Ok(data)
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
