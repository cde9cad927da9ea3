//! The commands that clients may send.
//!
//! By default, a client may send only the application's commands to the application's entities,
//! because the entities behind locks and transactions trust their callers.

use crate::entity::system_state::is_reserved;

/// The entities to which a client may send a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientAccess {
    Denied,
    /// Only those of the application. If the command carries other commands, its handler must
    /// apply the default rule to them.
    ApplicationEntities,
    /// Also those of the framework, such as the address of a shard.
    AllEntities,
}

/// The client access that services have declared for their commands.
#[derive(Default, Clone)]
pub(crate) struct ClientCommands(Vec<(&'static str, ClientAccess)>);

impl ClientCommands {
    pub(crate) fn set(&mut self, command: &'static str, access: ClientAccess) {
        self.0.push((command, access));
    }

    /// Returns whether a client may send a command to an entity of this kind.
    pub(crate) fn allows(&self, kind: &str, command: &str) -> bool {
        if !is_reserved(command) {
            return !is_reserved(kind);
        }
        match self.0.iter().find(|(name, _)| *name == command) {
            None | Some((_, ClientAccess::Denied)) => false,
            Some((_, ClientAccess::ApplicationEntities)) => !is_reserved(kind),
            Some((_, ClientAccess::AllEntities)) => true,
        }
    }
}
