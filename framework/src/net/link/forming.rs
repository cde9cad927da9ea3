//! Link establishment, from the first connection to the announcement, and the heartbeats that
//! follow.

use std::{sync::Arc, time::Duration};

use duractor_journal::transport::Priority;
use tokio::time::MissedTickBehavior;

use super::{
    config::LinkConfig,
    connection::Wire,
    core::LinkContext,
    lane,
    peer::{Forming, Link},
    phi::THRESHOLD,
    review,
};
use crate::support::task::spawn;

/// Attaches a lane's connection to its link.
pub(crate) fn attach(core: &LinkContext, link: &Arc<Link>, class: Priority, wire: Wire) {
    {
        let mut forming = link.forming.lock();
        match class {
            Priority::Data => forming.data = Some(wire),
            Priority::Bulk => forming.bulk = Some(wire),
            Priority::Control => return,
        }
    }
    announce_if_complete(core, link);
}

/// Announces a link if all of its connections are established.
pub(crate) fn announce_if_complete(core: &LinkContext, link: &Arc<Link>) {
    let (data, bulk) = {
        let mut forming = link.forming.lock();
        if !forming.session || forming.data.is_none() || forming.bulk.is_none() {
            return;
        }
        let Forming { data, bulk, .. } = std::mem::take(&mut *forming);
        (data, bulk)
    };
    if !core.hub.up(link) {
        return;
    }
    let compress = core.policy.get().compress;
    for (class, wire) in [(Priority::Data, data), (Priority::Bulk, bulk)] {
        if let Some(wire) = wire {
            lane::start(link, class, wire, compress);
        }
    }
    watch_for_silence(&core.config, link);
    review::start(core.policy.clone(), link);
    // The link may have ended before these tasks were registered with it.
    if !link.is_up() {
        link.tear_down();
    }
}

/// Sends heartbeats, and closes the link if the peer falls silent.
fn watch_for_silence(config: &LinkConfig, link: &Arc<Link>) {
    let period = Duration::from_millis(config.heartbeat_ms);
    let (step_ms, limit_ms) = (config.heartbeat_ms, config.silence_ms);
    let watched = link.clone();
    let task = spawn(Box::pin(async move {
        let mut ticks = tokio::time::interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Silence is counted in ticks. If this process was paused, it reads the data that arrived
        // in the meantime before the count gets high.
        loop {
            ticks.tick().await;
            watched.send_heartbeat();
            if watched.heartbeat.count_silence(step_ms) >= limit_ms {
                return watched.close("the peer exceeded the silence timeout");
            }
            if watched.heartbeat.phi().is_some_and(|phi| phi >= THRESHOLD) {
                return watched.close("the peer's silence exceeded the phi threshold");
            }
        }
    }));
    link.own_task(task.abort_handle());
}
