//! Sending several commands and replies to a node in one frame.
//!
//! A lone frame is sent at once. In a burst, the frames of one task's turn share a frame: the commands
//! of a batch, or the replies of a commit. So do those that follow before the runtime's other tasks
//! have had a turn.

use std::{collections::BTreeMap, mem, sync::Arc};

use bytes::Bytes;
use duractor_journal::{
    Member, ShardId,
    transport::{Channel, Priority, SendError},
};
use parking_lot::Mutex;
use tokio::{runtime::Handle, task::yield_now, time::Instant};

use super::{Router, wire::Frame};
use crate::{entity::error::AskError, net::framing::Rejection};

/// The maximum size of the frames in a batch. It is below every link's limit for a frame.
const MAX_BYTES: usize = 16 << 10;

/// What a frame is, which decides what happens if it cannot be sent after all.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    /// The command with this request id.
    Command(u64),
    /// The reply to this request, whose caller waits until then.
    Reply { id: u64, until: Instant, is_executed: bool },
}

/// The collected frames of each peer. A peer has an entry while a task sends its frames.
#[derive(Default)]
pub(super) struct Batches(Mutex<BTreeMap<Member, Vec<(Bytes, Purpose)>>>);

impl Router {
    /// Sends a frame of the Data class, after the earlier ones. `is_burst` means that others are
    /// likely to follow.
    pub(super) fn send_batched(
        self: &Arc<Self>,
        to: Member,
        (frame, purpose): (Bytes, Purpose),
        is_burst: bool,
    ) -> Result<(), SendError> {
        let mut batches = self.batches.0.lock();
        let fits = frame.len() <= self.transport.max_frame_bytes();
        if fits && let Some(batch) = batches.get_mut(&to) {
            batch.push((frame, purpose));
            return Ok(());
        }
        if !(fits && is_burst) {
            drop(batches);
            return self.transport.send(to, Channel::Entities, Priority::Data, frame);
        }
        batches.insert(to, vec![(frame, purpose)]);
        drop(batches);
        // A reply may come from the cluster's runtime, which then needs no other thread.
        let is_reply = matches!(purpose, Purpose::Reply { is_executed: true, .. });
        let current = Handle::try_current().ok().filter(|_| is_reply);
        current.as_ref().unwrap_or(&self.runtime).spawn(self.clone().send_while_collecting(to));
        Ok(())
    }

    async fn send_while_collecting(self: Arc<Self>, to: Member) {
        loop {
            let frames = {
                let mut batches = self.batches.0.lock();
                let frames = batches.get_mut(&to).map(mem::take).unwrap_or_default();
                if frames.is_empty() {
                    batches.remove(&to);
                    return;
                }
                frames
            };
            self.send_collected(to, &frames);
            yield_now().await;
        }
    }

    fn send_collected(&self, to: Member, mut frames: &[(Bytes, Purpose)]) {
        while !frames.is_empty() {
            let mut bytes = 0;
            let fitting = frames.iter().take_while(|(frame, _)| {
                bytes += frame.len();
                bytes <= MAX_BYTES
            });
            let (batch, rest) = frames.split_at(fitting.count().max(1));
            frames = rest;
            let frame = match batch {
                [(frame, _)] => frame.clone(),
                _ => Frame::batch(batch.iter().map(|(frame, _)| frame)),
            };
            if let Err(error) = self.transport.send(to, Channel::Entities, Priority::Data, frame) {
                batch.iter().for_each(|(frame, purpose)| self.not_sent(to, frame, *purpose, error));
            }
        }
    }

    fn not_sent(&self, to: Member, frame: &Bytes, purpose: Purpose, error: SendError) {
        match purpose {
            Purpose::Command(id) => {
                // The caller replaces the shard with that of its entity.
                let error = AskError::unavailable(ShardId(0), error);
                self.pending.on_response(to, id, Err(Rejection::from(&error)));
            }
            Purpose::Reply { id, until, is_executed } => {
                self.reply_not_sent((to, id, until), frame, is_executed, error);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use duractor_journal::CommitStatus;
    use futures_util::future::join_all;

    use super::*;
    use crate::{
        entity::erased_effect::Options,
        net::mock_transport::{MockTransport, Wire},
        support::task::deadline,
    };

    /// A link that accepts two frames, and records the payload sizes of the commands in each.
    struct Narrow(Mutex<Vec<Vec<usize>>>);

    impl MockTransport for Narrow {
        fn send(&self, _: Priority, frame: Bytes) -> Result<(), SendError> {
            let mut sizes = Vec::new();
            Frame::decode_each(&frame, |frame| match frame {
                Ok(Frame::Ask(ask)) => sizes.push(ask.payload.len()),
                other => panic!("{other:?}"),
            });
            let mut sent = self.0.lock();
            sent.push(sizes);
            if sent.len() > 2 { Err(SendError::Full) } else { Ok(()) }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_shares_frames_in_order_and_learns_of_their_failure() {
        let sizes = [1, 2, 3, 4, MAX_BYTES, 5];
        let batched = vec![vec![1], vec![2, 3, 4], vec![MAX_BYTES], vec![5]];
        let link = Wire::new(Narrow(Mutex::default()));
        let (router, until) = (Router::for_test(link.clone()), deadline(Duration::from_secs(1)));
        let errors =
            join_all(sizes.map(|it| router.rejection(it, Options::default(), until))).await;
        assert_eq!(*link.0.lock(), batched);
        let is_unsent = |error: &AskError| error.commit_status() == CommitStatus::None;
        assert!(
            errors[4..].iter().all(is_unsent) && !errors[..4].iter().any(is_unsent),
            "{errors:?}"
        );
    }
}
