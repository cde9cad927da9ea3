//! The registry of receivers, by channel.

use std::sync::Arc;

use duractor_journal::transport::{Channel, Event, Receiver};
use parking_lot::RwLock;

const CHANNELS: [Channel; 5] =
    [Channel::Journal, Channel::Cluster, Channel::Snapshots, Channel::Entities, Channel::Leader];

/// One receiver per channel.
#[derive(Default)]
pub(crate) struct Receivers {
    slots: RwLock<[Option<Arc<dyn Receiver>>; CHANNELS.len() + 1]>,
}

impl Receivers {
    fn get(&self, channel: u8) -> Option<Arc<dyn Receiver>> {
        let slots = self.slots.read();
        slots.get(usize::from(channel))?.clone()
    }

    pub(crate) fn set(&self, channel: Channel, receiver: Arc<dyn Receiver>) {
        let mut slots = self.slots.write();
        slots[channel as usize] = Some(receiver);
    }

    /// Passes an event to the channel's receiver, or drops it if there is none.
    pub(crate) fn dispatch(&self, channel: u8, event: Event) {
        if let Some(receiver) = self.get(channel) {
            receiver.event(event);
        }
    }

    /// Like [`dispatch`](Self::dispatch), with a guard that lasts until the event is handled.
    pub(crate) fn dispatch_with(&self, channel: u8, event: Event, pending: Box<dyn Send>) {
        if let Some(receiver) = self.get(channel) {
            receiver.event_with(event, pending);
        }
    }

    /// Passes an event to the receivers of all channels.
    pub(crate) fn broadcast(&self, event: impl Fn() -> Event) {
        for channel in CHANNELS {
            self.dispatch(channel as u8, event());
        }
    }
}
