//! Storing the entities whose events are not all [handled](super::handled).
//!
//! They are stored as a [queue](super::parked) that nothing is redelivered from. An entry stays while
//! a running version has the entity parked, and until a version without it has passed all handled
//! events.

use duractor_journal::{EntityId, Position, ShardId, Timestamp};

use super::{
    cursor::{Names, own_node},
    handled::Handled,
    parked::{Claim, Digest, Entry, List, Record, Step, fingerprint},
    session::{FENCED, Session, ask_queue, queue_of},
};
use crate::{
    entity::{erased_effect::BoxError, error::AskError},
    runtime::readers::Reader,
};

fn exception(entity: Digest, after: Position) -> Step {
    let since = Timestamp(0);
    let entry = Entry { after, replay_through: after, error: String::new(), since, is_due: false };
    Step::Park { entity, entry }
}

impl Session<'_> {
    /// Returns the entity that stores a shard's exceptions. Only a shared sink may have external
    /// effects, and only a [`Sink`](super::Sink) sees which events are replays.
    fn exceptions_id(&self, shard: ShardId) -> Option<EntityId> {
        let is_stored = !self.plan.reader.is_local && !self.plan.is_chunked;
        is_stored.then(|| queue_of(&self.names.handled, shard, &self.map).ok())?
    }

    async fn change_exceptions(&self, handled: &mut Handled, step: Step) -> Result<(), BoxError> {
        let record = Record { turn: handled.exceptions.turn, step };
        if let Some(id) = self.exceptions_id(self.worker.shard())
            && !ask_queue(self.shared, &id, &record).await?
        {
            return Err(FENCED.into());
        }
        handled.exceptions.step(&record.step);
        Ok(())
    }

    /// Reads the exceptions, which another owner of the shard may have changed.
    pub(super) async fn load_exceptions(&self) -> Result<(), BoxError> {
        let Some(id) = self.exceptions_id(self.worker.shard()) else { return Ok(()) };
        let mut handled = self.handled.lock().await;
        let claim = Claim { token: None, may_park: self.may_park() };
        let mut stored = ask_queue(self.shared, &id, &claim).await?.ok_or(FENCED)?;
        for (&entity, known) in &handled.exceptions.entries {
            stored.step(&Step::Advance { entity, rest: Some(known.after) });
        }
        handled.exceptions = stored;
        Ok(())
    }

    /// Adds the exception for an entity that was just parked.
    pub(super) async fn except(&self, entity: Digest) -> Result<(), BoxError> {
        let mut handled = self.handled.lock().await;
        if handled.exceptions.entries.contains_key(&entity) {
            return Ok(());
        }
        let step = exception(entity, handled.through);
        self.change_exceptions(&mut handled, step).await
    }

    /// Adds the exceptions that a crash, or a release without them, has left out.
    pub(super) async fn except_parked(&self) -> Result<(), BoxError> {
        let mut parked = self.parked_by_predecessor().await?;
        parked.extend(self.queue.entries.clone());
        let mut handled = self.handled.lock().await;
        for (entity, entry) in parked {
            if !handled.exceptions.entries.contains_key(&entity) {
                let step = exception(entity, entry.after.max(entry.replay_through));
                self.change_exceptions(&mut handled, step).await?;
            }
        }
        Ok(())
    }

    /// Returns the dead letters of the active version, if this one starts in its place.
    async fn parked_by_predecessor(&self) -> Result<Vec<(Digest, Entry)>, AskError> {
        let readers = &self.shared.observed.readers;
        let own = &self.plan.reader;
        let version = readers.active(own.name).max(1);
        let is_registered = readers.versions(own.name).iter().any(|it| it.version == version);
        if is_registered || own.is_local || self.at != Position::ZERO {
            return Ok(Vec::new());
        }
        let resets = readers.controls().unwrap_or_default().switches(own.name, version).resets;
        let reader = Reader { version, ..own.clone() };
        let names = Names::new(&reader, self.worker.lineage(), resets, own_node(self.shared));
        let queue = queue_of(&names.own, self.worker.shard(), &self.map)?;
        let list = List { entity: None, only_due: false, max: u64::MAX };
        ask_queue(self.shared, &queue, &list).await
    }

    /// Stores the exceptions' positions, and removes those that are no longer needed. If another
    /// version is applying a batch, this is left to that version.
    pub(super) async fn save_exceptions(&self) -> Result<(), BoxError> {
        let Ok(mut handled) = self.handled.try_lock() else { return Ok(()) };
        let readers = &self.shared.observed.readers;
        let mut others = readers.versions(self.plan.reader.name);
        others.retain(|it| it.version != self.plan.reader.version);
        let may_be_parked = |entity: &Digest| {
            self.queue.entries.contains_key(entity)
                || others.iter().any(|other| {
                    readers.read(other, self.worker.shard(), |it| {
                        !it.has_started || it.parked_entities.contains(&fingerprint(entity))
                    })
                })
        };
        let mut steps = Vec::new();
        for (&entity, entry) in &handled.exceptions.entries {
            if self.at >= handled.through && !may_be_parked(&entity) {
                steps.push(Step::Advance { entity, rest: None });
            } else if handled.unsaved.contains(&entity) {
                steps.push(Step::Advance { entity, rest: Some(entry.after) });
            }
        }
        for step in steps {
            self.change_exceptions(&mut handled, step).await?;
        }
        handled.unsaved.clear();
        Ok(())
    }

    /// Copies the exceptions of the entities that a split has moved to a new shard.
    pub(super) async fn hand_over_exceptions(
        &self,
        child: ShardId,
        was_moved: impl Fn(&Digest) -> bool,
    ) -> Result<(), AskError> {
        let Some(id) = self.exceptions_id(child) else { return Ok(()) };
        let entries = self.handled.lock().await.exceptions.entries.clone();
        for (entity, entry) in entries {
            if was_moved(&entity) {
                let record = Record { turn: 0, step: Step::Park { entity, entry } };
                ask_queue(self.shared, &id, &record).await?;
            }
        }
        Ok(())
    }
}
