//! The node's methods for erasure.

use super::Node;
use crate::runtime::mailbox::EntityRegistry;

impl Node {
    /// Returns whether a kind is registered on this node with
    /// [`entity_keys`](crate::EntitySettings::entity_keys).
    #[must_use]
    pub fn uses_entity_keys(&self, kind: &str) -> bool {
        let mut all = self.kinds.values().filter_map(|it| it.downcast_ref::<EntityRegistry>());
        all.any(|it| it.rules.entity.kind() == kind && it.settings().entity_keys)
    }
}
