//! The service that keeps wakeups through a shard split. The runtime itself runs them.

use crate::{
    runtime::{
        inbound::RateLimit,
        service::{Declarations, Inbound, Service},
        wakeups::{adopt_wakeups, wakeup_index_of},
    },
    sharding::router::ClientAccess,
};

pub(super) struct WakeupService;

impl Service for WakeupService {
    fn declare(&self, node: &mut Declarations) {
        node.command(ClientAccess::Denied, RateLimit::Exempt, |inbound| async move {
            let Inbound { shared, shard, command, .. } = inbound;
            adopt_wakeups(&shared, shard, command).await
        });
        node.split.pinned.push(|shard, map| Ok(vec![wakeup_index_of(shard, map)?]));
    }
}
