//! The commands that wait for a call or for another entity's answer.

use std::{collections::BTreeMap, sync::Arc};

use duractor_journal::{EntityId, RequestId};
use serde::{Deserialize, Serialize};

use super::{Call, Section, SystemState};

/// The work for which a command waits. This type is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Awaited {
    /// The call with this number.
    Call(u64),
    /// The delivery with this number, which is an *ask*.
    Ask(u64),
}

/// One wait. This type is stored, so its fields must stay in this order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Wait {
    pub(crate) waiter: Waiter,
    /// The command itself. A wait for a call may lack it.
    pub(crate) command: Option<Call>,
}

/// A command that waits. This type is stored, so its fields must stay in this order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Waiter {
    /// The command's name.
    pub(crate) command: String,
    /// Whether the entity's other commands wait too.
    pub(crate) is_exclusive: bool,
    /// The identity of the command, if it can arrive again.
    pub(crate) sender: Option<Sender>,
    /// The digest of the request, if its caller gave one.
    pub(crate) digest: Option<String>,
    pub(crate) metadata: BTreeMap<String, String>,
}

/// The identity by which a retry of a command is recognized. This type is stored.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Sender {
    Request(RequestId),
    Delivery { from: EntityId, number: u64 },
}

/// An entity's waits.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    all: BTreeMap<Awaited, Arc<Wait>>,
    by_sender: BTreeMap<Sender, Awaited>,
    /// The work for which all of the entity's commands wait.
    pub(super) exclusive: Option<Awaited>,
}

impl Waits {
    pub(super) const NONE: &Self =
        &Self { all: BTreeMap::new(), by_sender: BTreeMap::new(), exclusive: None };

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn get(&self, awaited: Awaited) -> Option<&Arc<Wait>> {
        self.all.get(&awaited)
    }

    /// Returns the work for which this sender's command waits.
    pub(crate) fn of_sender(&self, sender: impl FnOnce() -> Option<Sender>) -> Option<Awaited> {
        if self.by_sender.is_empty() { None } else { self.by_sender.get(&sender()?).copied() }
    }

    pub(crate) fn exclusive(&self) -> Option<Awaited> {
        self.exclusive
    }

    /// Returns the numbers of the deliveries for which commands wait.
    pub(crate) fn asks(&self) -> impl Iterator<Item = u64> {
        self.all.range(Awaited::Ask(0)..).map(|(Awaited::Ask(it) | Awaited::Call(it), _)| *it)
    }

    pub(super) fn end(&mut self, awaited: Awaited) -> Option<Arc<Wait>> {
        self.exclusive.take_if(|exclusive| *exclusive == awaited);
        let wait = self.all.remove(&awaited)?;
        // The command may wait for other work by now.
        if let Some(sender) = &wait.waiter.sender
            && self.by_sender.get(sender) == Some(&awaited)
        {
            self.by_sender.remove(sender);
        }
        Some(wait)
    }

    /// Returns the sections. The waits that cluster level 9 can read have their own.
    pub(super) fn sections(&self) -> impl Iterator<Item = Section> {
        let (mut waiters, mut waits) = (Vec::new(), Vec::new());
        for (awaited, wait) in &self.all {
            match (awaited, &wait.command) {
                (Awaited::Call(number), None) => waiters.push((*number, wait.waiter.clone())),
                _ => waits.push((*awaited, Wait::clone(wait))),
            }
        }
        let waiters = (!waiters.is_empty()).then_some(Section::Waiters { waiters });
        waiters.into_iter().chain((!waits.is_empty()).then_some(Section::Waits { waits }))
    }
}

/// An ask that keeps a delivery from completing. Nodes exchange this type, so its fields must stay
/// in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Blocker {
    /// The number of the ask.
    pub(crate) ask: u64,
    pub(crate) to: EntityId,
    /// The delivery that is being sent to that entity: the ask, or one before it.
    pub(crate) head: u64,
    /// Whether the blocked delivery has been handled, and waits for its reply.
    pub(crate) has_begun: bool,
}

impl SystemState {
    /// Adds a wait for work that is pending.
    pub(super) fn add_wait(&mut self, awaited: Awaited, wait: Wait) {
        let Some(parts) = &mut self.parts else { return };
        let wants_result = match awaited {
            Awaited::Call(number) => {
                parts.activities.pending.get(&number).map(|call| call.wants_result)
            }
            Awaited::Ask(number) => parts.outbox.pending().get(&number).map(|it| it.then.is_some()),
        };
        let (Some(wants_result), waits) = (wants_result, &mut parts.waits) else { return };
        if wait.waiter.is_exclusive && wants_result {
            waits.exclusive = Some(awaited);
        }
        waits.by_sender.extend(wait.waiter.sender.clone().map(|sender| (sender, awaited)));
        waits.all.insert(awaited, Arc::new(wait));
    }

    /// Returns the receiver of an ask that has no answer yet, and the delivery that is sent to it.
    pub(crate) fn queue_of(&self, ask: u64) -> Option<(EntityId, u64)> {
        let outbox = self.outbox().filter(|outbox| !outbox.outcomes().contains_key(&ask))?;
        let to = &outbox.pending().get(&ask)?.to;
        Some((to.clone(), outbox.next_to(to)?.0))
    }
}
