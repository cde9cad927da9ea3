//! The entity that holds one key of a store.

use std::{marker::PhantomData, sync::Arc, time::Duration};

use duractor_journal::Seq;

use super::{
    backend::NodeBackend,
    commands::{Action, Content, Expected, Found, Get, PutChunk, Step, Sweep, Write, Written},
    event::{ChunkEvent, InternalEvent, StoreEvent},
    state::{KeyState, Meta, Upload},
    sweep,
    value::{self, Storable, Version},
};
use crate::{
    codec::write_state,
    entity::event_sourced::Renumber,
    entity::{
        context::{Context, SideEffectContext},
        effect::{Effect, Handle, Persist},
        error::AskError,
        event_sourced::EventSourced,
        settings::EntitySettings,
    },
    runtime::entity_ref::find_kind,
};

/// The tag of the events that change a value.
pub(super) const CHANGE_TAG: &str = "store-change";
/// The default number of events between snapshots.
const SNAPSHOT_EVERY: u64 = 32;
/// The name and period of the reminder that runs while a key may have obsolete chunks.
const SWEEP: &str = "sweep";
const SWEEP_PERIOD: Duration = Duration::from_secs(30);
/// How long after its newest chunk an upload counts as abandoned.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// The entity kind behind a [`Store`](super::Store), with one entity for each key.
///
/// [`NodeBuilder::store`](crate::NodeBuilder::store) registers it. Name it where an entity type is
/// needed, such as in an event query of several kinds.
pub struct StoreEntity<T>(PhantomData<fn() -> T>);

impl<T> Default for StoreEntity<T> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Storable> EventSourced for StoreEntity<T> {
    const KIND: &'static str = T::KIND;
    type State = KeyState<T>;
    type Event = StoreEvent<T>;
    type Commands = (Get, Write<T>, PutChunk, Sweep);
    const FIRST_NEEDED_EVENT: Option<fn(&[u8]) -> Seq> = Some(|state| {
        let meta = postcard::take_from_bytes::<Meta>(state);
        meta.map_or(Seq::ZERO, |(meta, _)| meta.first_needed())
    });

    // A version is a sequence number, so each site has its own.
    const RENUMBER_EVENT: Option<Renumber> = Some(|saved, seq| {
        let (_, rest) = postcard::take_from_bytes::<Version>(saved).ok()?;
        Some([&postcard::to_stdvec(&Version(seq.0)).ok()?, rest].concat().into())
    });

    fn apply(KeyState { meta, value: current }: &mut KeyState<T>, event: &StoreEvent<T>) {
        match event {
            StoreEvent::Saved { version, value } => {
                *current = Some(value.clone());
                meta.save(*version, None);
            }
            StoreEvent::SavedLarge { version, large } => {
                *current = None;
                meta.save(*version, Some(*large));
            }
            StoreEvent::Internal(InternalEvent(event)) => match event {
                ChunkEvent::Chunk { upload, index, seq, at, .. } => {
                    meta.add_chunk(*upload, *index, *seq, *at);
                }
                ChunkEvent::Discarded { uploads } => meta.discard(uploads),
            },
        }
    }

    fn settings(&self) -> EntitySettings {
        let own = T::settings();
        let every = own.snapshot_every.unwrap_or(SNAPSHOT_EVERY);
        let requests = own.dedup_count;
        let own = own.state_version(T::VERSION).delete_events(true).keep_snapshots(1);
        own.snapshot_every(every).dedup_count(requests.max(1))
    }

    fn tags(&self, event: &StoreEvent<T>) -> Vec<String> {
        match event {
            StoreEvent::Internal(_) => Vec::new(),
            _ => vec![CHANGE_TAG.to_owned()],
        }
    }

    fn wants_snapshot(&self, state: &KeyState<T>, _: &StoreEvent<T>, _: Seq) -> bool {
        state.meta.released
    }

    fn upgrade_state(&self, version: u16, bytes: &[u8]) -> Option<KeyState<T>> {
        let (meta, value) = value::split(version, bytes).ok()?;
        Some(KeyState { meta, value })
    }
}

impl<T: Storable> Handle<Get> for StoreEntity<T> {
    fn handle(&self, state: &KeyState<T>, get: Get, cx: &Context) -> Effect<Self, Found> {
        let content = || match (state.meta.large, &state.value) {
            (Some(large), _) => Content::Large(large),
            (None, Some(value)) if get.with_value => match write_state(value) {
                Ok(bytes) => Content::Small { schema: T::VERSION, bytes },
                Err(reason) => Content::Unencodable(reason),
            },
            (None, _) => Content::Omitted,
        };
        let value = state.meta.version.map(|version| (version, content()));
        Effect::reply(Found { revision: cx.revision.0, value })
    }
}

impl<T: Storable> Handle<Write<T>> for StoreEntity<T> {
    fn is_final(reply: &Written) -> Option<bool> {
        // The caller sends an incomplete write again, after its chunks.
        Some(!matches!(reply, Written::Incomplete | Written::Checked))
    }

    fn handle(&self, state: &KeyState<T>, write: Write<T>, cx: &Context) -> Effect<Self, Written> {
        let meta = &state.meta;
        let holds = match write.head.expected {
            Expected::Any => true,
            Expected::Absent => meta.version.is_none(),
            Expected::Version(version) => meta.version == Some(version),
        };
        if !holds {
            return Effect::veto(Written::Conflict(meta.version));
        }
        // Revisions continue after a deletion, so a version is never used twice. An imported
        // version may be ahead of the revision.
        let version = Version(cx.revision.0.max(meta.version.map_or(0, |it| it.0)) + 1);
        let event = match write.head.action {
            Action::Check => return Effect::reply(Written::Checked),
            Action::Delete if meta.version.is_none() => {
                return Effect::reply(Written::Deleted(false));
            }
            Action::Delete => return Effect::reply(Written::Deleted(true)).delete(),
            Action::Save => write.value.map(|value| StoreEvent::Saved { version, value }),
            Action::SaveLarge(manifest) => {
                meta.complete(manifest).map(|large| StoreEvent::SavedLarge { version, large })
            }
        };
        let Some(event) = event else { return Effect::veto(Written::Incomplete) };
        let effect = Self::persist(event).reply_with(Written::Saved(version));
        // Only a command in a transaction has no request id, and it cannot set a reminder.
        match meta.large.is_some() && cx.request_id().is_some() {
            true => effect.remind_every(SWEEP, SWEEP_PERIOD, Sweep { step: Step::Look }),
            false => effect,
        }
    }
}

impl<T: Storable> Handle<PutChunk> for StoreEntity<T> {
    fn handle(&self, state: &KeyState<T>, chunk: PutChunk, cx: &Context) -> Effect<Self, ()> {
        let meta = &state.meta;
        let PutChunk { upload, index, data } = chunk;
        let known = meta.upload(upload);
        let is_committed = meta.large.is_some_and(|large| large.manifest.upload == upload);
        if is_committed || known.is_some_and(|known| known.received.contains(&index)) {
            return Effect::reply(());
        }
        let seq = cx.revision.next().0;
        let at = cx.now();
        let mut events = vec![ChunkEvent::Chunk { upload, index, seq, at, data }.into()];
        if known.is_some() {
            return Self::persist_all(events).no_reply();
        }
        // Each new upload postpones the reminder, which may therefore never fire.
        let uploads = abandoned(meta, cx);
        if !uploads.is_empty() {
            events.push(ChunkEvent::Discarded { uploads }.into());
        }
        let look = Sweep { step: Step::Look };
        Self::persist_all(events).remind_every(SWEEP, SWEEP_PERIOD, look).no_reply()
    }
}

impl<T: Storable> Handle<Sweep> for StoreEntity<T> {
    fn handle(&self, state: &KeyState<T>, sweep: Sweep, cx: &Context) -> Effect<Self, ()> {
        let meta = &state.meta;
        let persist = |event: ChunkEvent| Self::persist(event.into()).no_reply();
        match sweep.step {
            Step::Look => {
                let uploads = abandoned(meta, cx);
                if meta.version.is_none() && uploads.len() == meta.uploads.len() {
                    Effect::reply(()).delete()
                } else if !uploads.is_empty() {
                    persist(ChunkEvent::Discarded { uploads })
                } else if meta.uploads.is_empty() {
                    let meta = meta.clone();
                    Effect::reply(()).then(async move |cx: SideEffectContext| {
                        let kinds = cx.kinds.upgrade().ok_or(AskError::ShuttingDown)?;
                        let node = Arc::clone(&find_kind::<Self>(&kinds)?.shared);
                        Ok(sweep::run(&NodeBackend(node), cx.id(), &meta).await?)
                    })
                } else {
                    Effect::reply(())
                }
            }
            Step::Move { from, to } => {
                let is_current = meta.large.is_some_and(|large| large.manifest.upload == from);
                match meta.version.zip(meta.complete(to)) {
                    Some((version, large)) if is_current => {
                        Self::persist(StoreEvent::SavedLarge { version, large }).no_reply()
                    }
                    _ => Effect::reply(()),
                }
            }
            Step::Snapshot => match (meta.version, &state.value) {
                // The newest save is never deleted, so it must come after the obsolete chunks.
                (Some(version), Some(value)) if meta.has_chunks_after_save() => {
                    Self::persist(StoreEvent::Saved { version, value: value.clone() }).no_reply()
                }
                (Some(_), _) => persist(ChunkEvent::Discarded { uploads: Vec::new() }),
                (None, _) => Effect::reply(()),
            },
            Step::Finish { written } if written == meta.written && meta.uploads.is_empty() => {
                Effect::reply(()).cancel_reminder(SWEEP)
            }
            Step::Finish { .. } => Effect::reply(()),
        }
    }
}

/// Returns the uploads whose writers have stopped.
fn abandoned(meta: &Meta, cx: &Context) -> Vec<u64> {
    let is_idle = |upload: &&Upload| cx.now().since(upload.at) >= UPLOAD_TIMEOUT;
    meta.uploads.iter().filter(is_idle).map(|upload| upload.id).collect()
}
