//! The device entity: its events, its commands, and the reminder that marks it as silent.

use std::time::Duration;

use duractor::{entities::Eviction, prelude::*};
use serde::{Deserialize, Serialize};

/// Name of the device's only reminder. Setting it again replaces it.
const SILENT: &str = "silent";
/// Number of events between snapshots. Each report writes two: the reading, and a framework event
/// for the reminder.
const SNAPSHOT_EVERY: u64 = 20;

/// Events of a device. They are stored, so every later release must be able to read them.
#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub enum DeviceEvent {
    /// The device sent a reading.
    #[event(name = "reported")]
    Reported {
        /// The reading, in thousandths of the device's unit.
        milli: i64,
    },
    /// The device has not reported for too long.
    #[event(name = "went-silent")]
    WentSilent,
}

use DeviceEvent::{Reported, WentSilent};

/// The state of a device.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// The last reading, in thousandths of the device's unit.
    pub last: Option<i64>,
    /// Number of readings so far.
    pub count: u64,
    /// Whether the device has not reported for too long.
    pub silent: bool,
}

/// Reports a reading. Replies with the number of readings so far.
#[derive(Debug, Clone, Command)]
#[command(reply = u64)]
pub struct Report {
    /// The reading, in thousandths of the device's unit.
    pub milli: i64,
}

/// Returns the device's state.
#[derive(Debug, Clone, Command)]
#[command(reply = Device)]
pub struct Look;

/// Sent by the reminder when the device has not reported in time.
#[derive(Debug, Clone, Command)]
#[command(reply = ())]
pub struct Overdue;

/// The device entity kind, with the settings that all devices share.
#[derive(Debug, Clone)]
pub struct Devices {
    /// Time without a report after which a device is marked as silent.
    pub silent_after: Duration,
    /// Maximum number of devices in memory on one node.
    pub active: usize,
}

impl EventSourced for Devices {
    const KIND: &'static str = "device";
    type State = Device;
    type Event = DeviceEvent;
    type Commands = (Report, Look, Overdue);

    fn apply(device: &mut Device, event: &DeviceEvent) {
        match event {
            Reported { milli } => {
                device.last = Some(*milli);
                device.count += 1;
                device.silent = false;
            }
            WentSilent => device.silent = true,
        }
    }

    /// Keeps only a few devices in memory. Devices that report often stay, even if all others are
    /// used once. A device that is idle for ten minutes is always passivated.
    fn settings(&self) -> EntitySettings {
        EntitySettings::default()
            .snapshot_every(SNAPSHOT_EVERY)
            .active_limit(self.active)
            .eviction(Eviction::LeastFrequentlyUsed)
            .idle_timeout(Duration::from_secs(600))
    }
}

impl Handle<Report> for Devices {
    /// Writes the reading and its reminder atomically, replacing the previous reading's reminder.
    fn handle(&self, _: &Device, Report { milli }: Report, _: &Context) -> Effect<Self, u64> {
        Self::persist(Reported { milli })
            .remind_after(SILENT, self.silent_after, Overdue)
            .reply(|device| device.count)
    }
}

impl Handle<Look> for Devices {
    fn handle(&self, device: &Device, _: Look, _: &Context) -> Effect<Self, Device> {
        Effect::reply(device.clone())
    }
}

impl Handle<Overdue> for Devices {
    /// Marks the device as silent and passivates it, since it may have been activated only for
    /// this.
    fn handle(&self, _: &Device, _: Overdue, _: &Context) -> Effect<Self, ()> {
        Self::persist(WentSilent).passivate().no_reply()
    }
}
