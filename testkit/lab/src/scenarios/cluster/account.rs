//! The entity of the main workload. It stores every operation applied to it, in order.

use crate::scenarios::prelude::*;

/// An operation was applied.
#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(crate) struct Applied {
    pub(crate) op: u64,
    /// Varies the event size.
    pub(crate) padding: Vec<u8>,
}

commands! {
    /// Applies an operation. Replies with the number of operations applied, including this one.
    #[derive(Debug, Clone)]
    pub(crate) struct Apply { pub(crate) op: u64, pub(crate) padding: u32 } -> u64;
    /// Replies with the number of operations applied and their digest.
    #[derive(Debug, Clone)]
    pub(crate) struct Look -> (u64, u64);
    /// Replies with all operations.
    #[derive(Debug, Clone)]
    pub(crate) struct All -> Vec<u64>;
}

/// The workload's entity.
pub(crate) struct Account {
    pub(crate) settings: EntitySettings,
}

/// All operations, in order.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Ops {
    ops: Vec<u64>,
}

/// Returns an order-dependent hash of the operations.
pub(crate) fn digest(ops: &[u64]) -> u64 {
    ops.iter().fold(ops.len() as u64, |sum, op| mix(sum ^ op))
}

impl EventSourced for Account {
    const KIND: &'static str = "account";
    type State = Ops;
    type Event = Applied;
    type Commands = (Apply, Look, All);

    fn apply(state: &mut Ops, event: &Applied) {
        state.ops.push(event.op);
    }

    fn settings(&self) -> EntitySettings {
        self.settings.clone()
    }
}

handler!(Account, Apply, |_, Apply { op, padding }, _| {
    let event = Applied { op, padding: vec![op as u8; padding as usize] };
    Self::persist(event).reply(|state| state.ops.len() as u64)
});

handler!(Account, Look, |state, _, _| Effect::reply((state.ops.len() as u64, digest(&state.ops))));

handler!(Account, All, |state, _, _| Effect::reply(state.ops.clone()));
