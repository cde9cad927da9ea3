//! A mock transport for unit tests, which override only the methods that they need.

use std::{ops::Deref, sync::Arc};

use bytes::Bytes;
use duractor_journal::{
    Member, Transport,
    transport::{Channel, Priority, Receiver, SendError},
};

/// This node.
pub(crate) const ME: Member = Member::new(1, 1);
/// The only other node.
pub(crate) const PEER: Member = Member::new(2, 1);

/// The behavior of a mock transport. By default, every frame is accepted and nothing is received.
pub(crate) trait MockTransport: Send + Sync + 'static {
    fn send(&self, _: Priority, _: Bytes) -> Result<(), SendError> {
        Ok(())
    }

    fn listen(&self, _: Arc<dyn Receiver>) {}

    fn reach(&self, _: &str) {}

    fn forget(&self, _: &str) {}

    fn peers(&self) -> Vec<Member> {
        vec![PEER]
    }
}

/// An adapter that implements `Transport` for a mock.
pub(crate) struct Wire<T> {
    mock: T,
}

impl<T> Wire<T> {
    pub(crate) fn new(mock: T) -> Arc<Self> {
        Arc::new(Self { mock })
    }
}

impl<T> Deref for Wire<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.mock
    }
}

impl<T: MockTransport> Transport for Wire<T> {
    fn me(&self) -> Member {
        ME
    }

    fn max_frame_bytes(&self) -> usize {
        64 << 20
    }

    fn send(&self, _: Member, _: Channel, class: Priority, frame: Bytes) -> Result<(), SendError> {
        self.mock.send(class, frame)
    }

    fn listen(&self, _: Channel, receiver: Arc<dyn Receiver>) {
        self.mock.listen(receiver);
    }

    fn reach(&self, address: &str) {
        self.mock.reach(address);
    }

    fn forget(&self, address: &str) {
        self.mock.forget(address);
    }

    fn peers(&self) -> Vec<Member> {
        self.mock.peers()
    }
}
