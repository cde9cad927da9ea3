//! Finding a chain that mixes the histories of two copies of a cluster, which earlier releases
//! could write.

use std::collections::{BTreeMap, BTreeSet};

use duractor_journal::{EntityId, Seq};

use crate::{
    error::{BackupError, Result},
    format::{
        data::Data,
        manifest::{Manifest, Receipt, Writer},
        names,
    },
};

/// The number of entities whose sequence numbers are remembered at a time.
const MAX_ENTITIES: usize = 1 << 20;

/// The author of a manifest, and its place in a chain.
pub(crate) struct Step {
    number: u64,
    chain: u64,
    receipt: Receipt,
    compacted: bool,
}

impl Step {
    pub(crate) fn of(manifest: &Manifest) -> Self {
        let Manifest { number, chain, compacted, .. } = *manifest;
        Self { number, chain, compacted, receipt: manifest.receipt_or_session() }
    }
}

/// The evidence in a location's data.
pub(crate) struct Continuity {
    sessions_entity: Option<EntityId>,
    sessions: BTreeSet<u64>,
    /// Each entity's last event and its manifest, by chain and hash.
    newest: BTreeMap<(u64, u64), (Seq, u64)>,
    /// The first manifest that repeats a sequence number.
    repeats: Option<u64>,
}

impl Continuity {
    pub(crate) fn new(initial_shards: u16) -> Self {
        let sessions_entity = duractor::__private::backup_sessions_entity(initial_shards);
        Self { sessions_entity, sessions: BTreeSet::new(), newest: BTreeMap::new(), repeats: None }
    }

    /// Adds an object of a full backup, or of a manifest. Manifests must come in order.
    pub(crate) fn add(&mut self, (chain, manifest): (u64, Option<u64>), data: &Data) {
        if self.newest.len() > MAX_ENTITIES {
            self.newest.clear();
        }
        for record in &data.events {
            if Some(&record.entity) == self.sessions_entity.as_ref() {
                let writer = serde_json::from_slice::<Writer>(&record.event.payload);
                self.sessions.extend(writer.ok().map(|writer| writer.session));
            }
            let Some(number) = manifest else { continue };
            let before = self.newest.insert((chain, record.entity.hash64()), (record.seq, number));
            if before.is_some_and(|(seq, earlier)| earlier < number && record.seq <= seq) {
                self.repeats.get_or_insert(number);
            }
        }
    }

    /// Fails if an entity's events repeat, or a session began before the point that it continues.
    pub(crate) fn finish(&self, steps: &[Step]) -> Result<()> {
        let is_foreign = |before: &Step, step: &Step| {
            let Receipt { session, seq } = step.receipt;
            let is_next = (before.chain, before.number + 1) == (step.chain, step.number);
            let is_earlier = seq > Seq::ZERO && seq <= before.receipt.seq;
            let is_unrecorded = !step.compacted && !self.sessions.contains(&session);
            is_next && session != before.receipt.session && (is_earlier || is_unrecorded)
        };
        let foreign = steps.windows(2).find(|pair| is_foreign(&pair[0], &pair[1]));
        let Some(number) = foreign.map(|pair| pair[1].number).or(self.repeats) else {
            return Ok(());
        };
        let reason = format!(
            "the backups mix two histories from {} until the next full backup; run `duractor \
             backup create`, and restore no point in between",
            names::manifest(number)
        );
        Err(BackupError::Mismatch { reason })
    }
}
