//! The owner's side of ordered commands: admitting a [queue](super::tells)'s commands in their order.
//!
//! A tell is admitted only if all earlier tells of its round were. If a mailbox gives an admitted
//! tell back, its round is revoked, so that no later command runs before the tell is sent again.

use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use duractor_journal::{CommitStatus, EntityId};
use parking_lot::Mutex;

use super::{Host, InboundCommand, Router, wire::Place};
use crate::entity::{envelope::RemoteReply, erased_effect::Ticket, error::AskError};

/// The minimum number of sequences that are added between two sweeps.
const SWEEP_INTERVAL: usize = 4096;

/// Returns whether a command had no effect, and this or another owner may soon accept it.
pub(super) fn is_moving(error: &AskError) -> bool {
    matches!(error, AskError::NotOwner { .. } | AskError::Unavailable { .. })
}

/// Returns whether a command was rejected for lack of capacity.
pub(super) fn is_full(error: &AskError) -> bool {
    matches!(error, AskError::Busy { .. } | AskError::NodeBusy { .. })
}

/// The newest round of one sender's commands to one entity.
#[derive(Default)]
struct Sequence {
    round: u64,
    /// The index of the next tell.
    next: u64,
    revoked: Arc<AtomicBool>,
}

/// A sequence, which each of its unfinished tells refers to, and whether it has been used since the
/// last sweep.
type Entry = (Arc<Mutex<Sequence>>, bool);

/// The sequences by sender and entity. Forgetting an idle one at worst causes a retry.
#[derive(Default)]
pub(super) struct Sequences {
    entries: BTreeMap<(u64, EntityId), Entry>,
    sweep_at: usize,
}

impl Sequences {
    fn find(&mut self, sender: u64, entity: &EntityId) -> Arc<Mutex<Sequence>> {
        if self.entries.len() >= self.sweep_at {
            let mut live = 0;
            self.entries.retain(|_, (sequence, was_used)| {
                let is_live = Arc::strong_count(sequence) > 1;
                live += usize::from(is_live);
                mem::take(was_used) || is_live
            });
            self.sweep_at = self.entries.len() + live.max(SWEEP_INTERVAL);
        }
        let (sequence, was_used) = self.entries.entry((sender, entity.clone())).or_default();
        *was_used = true;
        sequence.clone()
    }
}

impl Router {
    /// Passes a command to the host if it is next in its round, and otherwise returns it.
    pub(super) fn admit(&self, host: &dyn Host, place: Place, mut inbound: InboundCommand) {
        let shared = self.sequences.lock().find(place.sender, &inbound.entity);
        // Held until the command is in the mailbox, because rounds can arrive on different links.
        let mut sequence = shared.lock();
        if place.round > sequence.round {
            *sequence = Sequence { round: place.round, ..Sequence::default() };
        }
        let is_next =
            place.index == sequence.next || (place.index < sequence.next && !place.is_tell);
        if place.round < sequence.round || !is_next || sequence.revoked.load(SeqCst) {
            drop(sequence);
            return inbound.reply.send(Err(Ticket::out_of_order(self.map.of(&inbound.entity))));
        }
        let ticket = Arc::new(Ticket { revoked: sequence.revoked.clone(), ..Ticket::default() });
        inbound.options.ticket = Some(ticket.clone());
        if !place.is_tell {
            return host.inbound(inbound);
        }
        let (sender, own, kept, node) = (inbound.reply, ticket.clone(), shared.clone(), self.me());
        let reply = RemoteReply::new(inbound.entity.clone(), move |result| {
            let _kept = kept;
            sender.send(result.map(|_| Bytes::new()).map_err(|error| {
                if own.is_returned(&error) || !(is_moving(&error) || is_full(&error)) {
                    return error;
                }
                // The sender must not retry, because later tells may have been executed.
                let (error, effect) = (error.to_string(), CommitStatus::None);
                AskError::Remote { node, error, effect, may_pass: true }
            }));
        });
        host.inbound(InboundCommand { reply, ..inbound });
        if !ticket.is_decided.swap(true, SeqCst) {
            sequence.next += 1;
        }
    }
}

impl Ticket {
    /// Records that a tell has failed, and returns whether its sender can send it again.
    fn is_returned(&self, error: &AskError) -> bool {
        if self.is_refused.load(SeqCst) {
            return false;
        }
        if is_moving(error) {
            self.revoked.store(true, SeqCst);
            return true;
        }
        is_full(error) && !self.is_decided.swap(true, SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_idle_sequences_are_forgotten() {
        let (mut sequences, entity) = (Sequences::default(), EntityId::new("a", "b").unwrap());
        let live = sequences.find(0, &entity);
        for sender in 1..5 * SWEEP_INTERVAL as u64 {
            sequences.find(sender, &entity);
            assert!(sequences.entries.len() <= 2 * SWEEP_INTERVAL + 1);
        }
        assert!(Arc::ptr_eq(&live, &sequences.find(0, &entity)));
    }
}
