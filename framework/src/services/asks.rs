//! The commands with which entities that [ask](crate::Effect::ask) each other break their cycles.

use crate::{
    runtime::{
        actor::cycles::{find_blocker, refuse},
        inbound::RateLimit::Counted,
        service::{Declarations, Service},
    },
    sharding::router::ClientAccess::Denied,
};

pub(super) struct AskService;

impl Service for AskService {
    fn declare(&self, node: &mut Declarations) {
        node.command(Denied, Counted, |it| find_blocker(it.shared, it.entity, it.command));
        node.command(Denied, Counted, |it| refuse(it.shared, it.entity, it.command));
    }
}
