//! How many bytes may be under way to a peer.

use std::{
    collections::VecDeque,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

/// What a frame costs beside its bytes, so that empty frames are bounded too.
const FRAME_COST: u64 = 32;

/// One class's account, both as a sender and as a receiver.
pub(crate) struct Credit {
    window: u64,
    sent: Mutex<Sent>,
    /// Of what the peer sent: what was handed to a receiver.
    taken: AtomicU64,
    /// What the peer was last told of it.
    told: AtomicU64,
}

/// What was sent, in bytes.
#[derive(Default)]
struct Sent {
    all: u64,
    /// Of all: what the peer has taken, as it last said.
    acked: u64,
    /// Of what is under way: what has a window of its own.
    apart: u64,
    /// Its frames: where each ends in all that was sent, and its bytes.
    frames_apart: VecDeque<(u64, u64)>,
}

/// Whether a frame may go. One that is longer than the window goes while at most half of that is used.
fn fits(under_way: u64, bytes: u64, window: u64) -> bool {
    under_way + bytes <= window || under_way <= window / 2
}

impl Credit {
    pub(crate) fn new(window_bytes: usize) -> Self {
        Self {
            window: window_bytes as u64,
            sent: Mutex::default(),
            taken: AtomicU64::new(0),
            told: AtomicU64::new(0),
        }
    }

    fn sent(&self) -> MutexGuard<'_, Sent> {
        self.sent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Books a frame that is to be sent. False where too much is under way.
    pub(crate) fn spend(&self, bytes: usize) -> bool {
        let bytes = bytes as u64 + FRAME_COST;
        let mut sent = self.sent();
        let goes = fits((sent.all - sent.acked).saturating_sub(sent.apart), bytes, self.window);
        if goes {
            sent.all += bytes;
        }
        goes
    }

    /// The same for a frame that must not take the room of others: such ones have half as much beside it.
    pub(crate) fn spend_apart(&self, bytes: usize) -> bool {
        let bytes = bytes as u64 + FRAME_COST;
        let mut sent = self.sent();
        let goes = fits(sent.apart, bytes, self.window / 2);
        if goes {
            sent.all += bytes;
            sent.apart += bytes;
            let end = sent.all;
            sent.frames_apart.push_back((end, bytes));
        }
        goes
    }

    /// The peer has taken so much in all.
    pub(crate) fn ack(&self, taken: u64) {
        let mut sent = self.sent();
        sent.acked = sent.acked.max(taken.min(sent.all));
        while let Some((end, bytes)) = sent.frames_apart.front().copied()
            && end <= sent.acked
        {
            sent.frames_apart.pop_front();
            sent.apart -= bytes;
        }
    }

    /// A frame was handed to its receiver. True where it is time to tell the peer: long before it has no room
    /// left, for otherwise it would wait for the next sign of life.
    pub(crate) fn take(&self, bytes: usize) -> bool {
        let taken = self.taken.fetch_add(bytes as u64 + FRAME_COST, SeqCst) + bytes as u64;
        taken.saturating_sub(self.told.load(SeqCst)) >= self.window / 8
    }

    /// What the peer is to be told, and whether that is news.
    pub(crate) fn tell(&self) -> (u64, bool) {
        let taken = self.taken.load(SeqCst);
        (taken, self.told.swap(taken, SeqCst) != taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_under_way_is_bounded() {
        let (us, peer) = (Credit::new(1000), Credit::new(1000));
        let sent = (0..100).filter(|_| us.spend(68)).count();
        assert_eq!(sent, 10, "100 bytes each with what a frame costs");
        assert!(!us.spend(0));
        let told = (0..sent).filter(|_| peer.take(68)).count();
        assert_eq!(told, 9, "from an eighth of the window on");
        us.ack(peer.tell().0);
        assert_eq!(peer.tell(), (1000, false));
        assert!(us.spend(68));
    }

    #[test]
    fn a_long_frame_goes_when_there_is_room_and_then_nothing() {
        let us = Credit::new(1000);
        assert!(us.spend(400));
        assert!(us.spend(50_000));
        assert!(!us.spend(50_000));
        assert!(!us.spend(1));
        us.ack(u64::MAX);
        assert!(us.spend(50_000), "no peer can claim more than was sent");
    }

    /// Cause: answers of entities and of journal groups had one window. Consequence: where a node was read
    /// through much, the others could not answer its heartbeats, and it lost the shards that it led. Fix: the
    /// journal's frames have a window that nobody else uses.
    #[test]
    fn with_the_entities_share_spent_a_journal_frame_still_goes() {
        let us = Credit::new(1000);
        let spend = |how: fn(&Credit, usize) -> bool| (0..100).filter(|_| how(&us, 68)).count();
        assert_eq!(spend(Credit::spend_apart), 5);
        assert_eq!(spend(Credit::spend), 10);
        us.ack(100);
        assert_eq!(spend(Credit::spend), 0, "an entity's frame was taken");
        assert_eq!(spend(Credit::spend_apart), 1);
        us.ack(u64::MAX);
        assert!(us.spend_apart(50_000), "a long answer");
        assert_eq!(spend(Credit::spend), 10);
    }
}
