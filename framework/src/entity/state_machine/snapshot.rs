//! Taking a snapshot of the state machine.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;

use super::{Rules, StateMachine, image};
use crate::{
    codec::nesting::{MAX_DEPTH, with_max_depth},
    entity::{
        erased::{BoxState, DynState},
        erased_effect::panic_text,
    },
};

impl StateMachine {
    /// Returns the application's state.
    pub(crate) fn state(&self) -> &dyn DynState {
        &*self.state
    }

    /// Returns an image of only the state, without requests or system state.
    pub(crate) fn bare_image(&self, rules: &Rules) -> Result<Bytes, String> {
        let generation = rules.generations.get(&rules.settings.state_version).copied();
        image::encode(generation, &self.state.encode()?, &[], &Default::default())
    }

    /// Takes a snapshot, or logs why that is impossible.
    pub(super) fn snapshot(&mut self, rules: &Rules) -> Option<Bytes> {
        let state = self.store_state(rules)?;
        self.image(rules, &state)
    }

    /// Encodes the state, and continues with the value that recovery will read from those bytes.
    ///
    /// Decoding also proves that the snapshot is usable. Older snapshots and events may be deleted
    /// on the strength of it.
    pub(super) fn store_state(&mut self, rules: &Rules) -> Option<Bytes> {
        // After a failure, wait for the next interval instead of retrying with every event.
        self.snapshot_at = self.seq();
        let stored = catch_unwind(AssertUnwindSafe(|| self.round_trip(rules)));
        match stored.unwrap_or_else(|panic| Err(panic_text(panic.as_ref()))) {
            Ok((bytes, state)) => {
                self.state = state;
                Some(bytes)
            }
            Err(reason) => self.skip_snapshot(&reason),
        }
    }

    /// Encodes the state, and decodes it again.
    pub(super) fn round_trip(&self, rules: &Rules) -> Result<(Bytes, BoxState), String> {
        let bytes = self.state.encode()?;
        let state =
            image::whole_state(with_max_depth(MAX_DEPTH, || rules.entity.decode_state(&bytes)))?;
        Ok((bytes, state))
    }

    /// Returns a hash of the state that a snapshot would preserve.
    pub(crate) fn stored_digest(&self, rules: &Rules) -> Option<u64> {
        catch_unwind(AssertUnwindSafe(|| self.round_trip(rules).ok()?.1.digest())).ok()?
    }

    /// Completes the snapshot of an encoded state.
    pub(super) fn image(&mut self, rules: &Rules, state: &[u8]) -> Option<Bytes> {
        self.snapshot_at = self.seq();
        if self.has_ignored_fields && !self.is_deleted() && !planted!(IgnoredFieldsSnapshotted) {
            return None;
        }
        let generation = rules.generations.get(&rules.settings.state_version).copied();
        let image =
            image::encode(generation, state, &self.window.store(&rules.bounds()), &self.meta);
        image.map_or_else(|reason| self.skip_snapshot(&reason), Some)
    }

    fn skip_snapshot(&self, reason: &str) -> Option<Bytes> {
        let entity = &self.context.entity;
        tracing::error!(%entity, reason, "snapshot skipped: the state would not be read back");
        None
    }
}
