//! Erasure of a diary or a tenant under load.
//!
//! From the moment at which its status says that it is purged, no disk, database or read model of
//! any site has the entity, no backup restores it, and none has its key. Once it is complete, the
//! primary's backups do not have the entity at all.

use bytes::Bytes;
use duractor::erasure::ErasureStage;
use duractor_backup::BackupError;

use super::{
    super::{entities::DIARIES, prelude::*},
    restoring::{self, Archive, Point},
};

#[derive(Default)]
pub(crate) struct Erasure {
    /// For each diary that is being erased, the objects from which its key could be derived.
    old_keys: Mutex<BTreeMap<usize, Vec<Bytes>>>,
}

impl Erasure {
    async fn erase(&self, swarm: &Swarm, mut rng: Rng) -> Checked {
        let run = &swarm.run;
        wait(rng.below(swarm.load_ms())).await;
        let is_tenant = swarm.has(Name::Tenants) && rng.chance(0.15);
        let diary = Client::new(swarm, rng.fork()).diary(None);
        let diaries = if is_tenant { DIARIES..2 * DIARIES } else { diary..diary + 1 };
        let mut keys = Vec::new();
        for bucket in swarm.worlds().iter().filter_map(|world| world.bucket()) {
            let mut objects = bucket.objects();
            let found = objects.iter().filter(|(name, _)| name.starts_with("erasures/"));
            let found: Vec<_> = found.map(|(name, it)| (name.clone(), it.clone())).collect();
            if let Some((name, contents)) = found.last()
                && run.plan.makes("temporary_file_left", 0.3, &mut rng)
            {
                run.recorder.fault("temporary_file_left");
                objects.insert(format!("{name}#1"), contents.clone());
            }
            keys.extend(found.into_iter().map(|(_, it)| it).filter(|_| run.plan.entity_keys));
        }
        for diary in diaries.filter(|diary| swarm.state().erasing.insert(*diary)) {
            self.old_keys.lock().insert(diary, keys.clone());
        }
        // This shows that the search can succeed.
        let keys = run.tool_keyring();
        let found = swarm.primary().find(&entities::secret_of(diary), false, keys.as_ref());
        sometimes!(found.is_some(), "secrets_found_before_erasure");
        sometimes!(found.is_some() && keys.is_some(), "encrypted_secrets_found_before_erasure");
        if is_tenant {
            let tenant = entities::tenant_of(DIARIES);
            let erase = async |node: &Node| node.tenant(tenant.clone()).erase_all().await;
            swarm.retry("a tenant's erasure", erase).await?;
            let create = async |node: &Node| {
                let new = node.tenant(tenant.clone()).entity::<entities::Kept>("new")?;
                match new.ask(entities::Read).timeout(entities::ASK_TIMEOUT).await {
                    Err(AskError::Erased { .. }) => Ok(false),
                    read => read.map(|_| true),
                }
            };
            // A promotion may lose the request.
            if swarm.retry("a new key", create).await? && !swarm.has(Name::Sites) {
                return violated("S: an erased tenant accepts a new key");
            }
            run.recorder.count("tenants_erased");
            return Ok(());
        }
        request(swarm, diary).await
    }

    /// Checks each erasure that has become complete. Returns what holds up another one.
    async fn watch(&self, swarm: &Swarm, rng: &mut Rng) -> Checked<Option<String>> {
        let open: Vec<_> = {
            let state = swarm.state();
            state.erasing.difference(&state.erased).copied().collect()
        };
        for (index, diary) in open.iter().enumerate() {
            let id = entities::id_of(*diary);
            let stage = match swarm.primary().ask(async |it| it.erasure_status(&id).await).await {
                Ok(Some(status)) if status.purged.is_some() => status.stage,
                // It did not exist when its tenant was erased.
                Ok(None)
                    if *diary >= DIARIES && swarm.contents().diaries.get(*diary) == Some(&None) =>
                {
                    continue;
                }
                other => return Ok(Some(format!("diary {diary}: {other:?}"))),
            };
            if let Some(copy) = self.find_copy(swarm, *diary, stage) {
                return violated(format!(
                    "S: the erasure of diary {diary} is complete, but {copy}"
                ));
            }
            swarm.state().erased.insert(*diary);
            swarm.run.acted(Name::Erasure, [id]);
            swarm.run.recorder.count("erasures_complete");
            // Of a tenant's diaries, the first and the last are enough.
            for world in swarm.worlds().iter().filter(|_| index == 0 || index + 1 == open.len()) {
                if let Some(bucket) = world.bucket() {
                    let archive = Archive::new(swarm, world, bucket.copy(rng));
                    archive.check_later(swarm, |catalog, _, _| vec![Point::full(catalog, 0)]);
                }
            }
        }
        Ok(None)
    }

    fn find_copy(&self, swarm: &Swarm, diary: usize, stage: ErasureStage) -> Option<String> {
        let old_keys = self.old_keys.lock().remove(&diary).unwrap_or_default();
        for world in swarm.worlds() {
            // Without a key of its own, it stays in objects until they expire.
            let has_expired =
                stage == ErasureStage::Complete && world.number == swarm.primary().number;
            let in_bucket = swarm.run.plan.entity_keys || has_expired;
            let keys = swarm.run.tool_keyring();
            let place = world.find(&entities::secret_of(diary), in_bucket, keys.as_ref());
            if let Some(place) = place {
                return Some(format!("it is in {place}"));
            }
            let Some(bucket) = world.bucket() else { continue };
            if let Some((name, _)) = bucket.objects().iter().find(|(_, it)| old_keys.contains(it)) {
                return Some(format!("its key is in {name} of world {}", world.number));
            }
        }
        swarm.features.iter().find_map(|(_, feature)| feature.copy_of(swarm, diary))
    }
}

async fn request(swarm: &Swarm, diary: usize) -> Checked {
    let id = entities::id_of(diary);
    let erase = async |node: &Node| match node.erase(&id).await {
        // A restore has gone back to before the diary's first entry.
        Err(duractor::erasure::EraseError::NotFound { .. }) => {
            swarm.state().erasing.remove(&diary);
            Ok(())
        }
        erased => erased.map(drop),
    };
    swarm.retry("an erasure", erase).await
}

impl Feature for Erasure {
    fn deploy(&self, layout: &mut Layout, rng: &mut Rng) {
        layout.config.insert("erasure.interval_ms", ["0", "500"][rng.index(2)].into());
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            while !swarm.is_ending() {
                self.watch(swarm, &mut rng).await?;
                wait(100).await;
            }
            Ok(())
        })
    }

    fn operate<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        let erases = swarm.state().load == 0 || rng.chance(0.5);
        Box::pin(async move { if erases { self.erase(swarm, rng).await } else { Ok(()) } })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let (contents, erasing) = (swarm.contents(), swarm.state().erasing.clone());
            for diary in erasing.into_iter().filter(|diary| !contents.is_erased(*diary)) {
                if swarm.state().erased.contains(&diary) {
                    return violated(format!("A: the erased diary {diary} is back"));
                }
                // A promotion has lost the request.
                request(swarm, diary).await?;
            }
            let attempt = async || match self.watch(swarm, &mut rng).await {
                Ok(Some(obstacle)) => {
                    if obstacle.contains("backup erase") {
                        erase_backups(swarm).await?;
                    }
                    Err(obstacle)
                }
                checked => Ok(checked.map(drop)),
            };
            swarm.attended("the erasures to complete", attempt).await??;
            swarm.check_present().await
        })
    }
}

/// Erases the diaries from the backups of earlier lineages, which no node may change.
async fn erase_backups(swarm: &Swarm) -> Result<(), String> {
    let ids: Vec<_> = swarm.state().erasing.iter().copied().map(entities::id_of).collect();
    for bucket in swarm.worlds().iter().filter_map(|world| world.bucket()) {
        let location = restoring::outside(&bucket);
        // A tenant also has entities whose keys the operator does not know.
        match location.erase(&ids).await.and(location.repeat_erasures().await.map(drop)) {
            // A deployment may never have written a backup.
            Ok(()) | Err(BackupError::Empty { .. }) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    swarm.run.recorder.count("backups_erased_by_hand");
    wait(1_000).await;
    Ok(())
}
