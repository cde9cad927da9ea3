//! The identity and the message of a full outbox in [`Busy`](crate::AskError::Busy).
//!
//! Released programs match that variant, which cannot get more fields, and released nodes would not
//! know another. Its `entity` therefore identifies the outbox itself, under a reserved kind.

use duractor_journal::EntityId;

const KIND: &str = "duractor.outbox";
/// The length to which an entity's id is cut, so that two fit in one key.
const MAX_NAME_BYTES: usize = 120;
/// The text around the key in the message.
const BEFORE: &str = "the outbox of ";
const AFTER: &str = " is full: ";

/// Returns the id of a sender's outbox, which also names the receiver that blocks it.
pub(crate) fn outbox_id(sender: &EntityId, receiver: Option<&EntityId>) -> EntityId {
    let name = |id: &EntityId| {
        let mut name = id.to_string();
        name.truncate(name.floor_char_boundary(MAX_NAME_BYTES));
        name
    };
    let cause = receiver.map(|it| format!(" (blocked by {})", name(it))).unwrap_or_default();
    EntityId::new(KIND, &format!("{}{cause}", name(sender))).unwrap_or_else(|_| sender.clone())
}

/// Returns the message of a `Busy` error.
pub(crate) fn busy_message(entity: &EntityId, waiting: &usize) -> String {
    match entity.kind() {
        KIND => format!("{BEFORE}{}{AFTER}{waiting} deliveries or calls are pending", entity.key()),
        _ => format!("{entity} is busy: {waiting} commands are waiting"),
    }
}

/// Returns the outbox that such a message names, if any. Nodes transmit the message but not the id.
pub(crate) fn outbox_in(message: &str) -> Option<EntityId> {
    EntityId::new(KIND, message.strip_prefix(BEFORE)?.rsplit_once(AFTER)?.0).ok()
}
