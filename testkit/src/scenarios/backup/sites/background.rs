//! What runs beside the operator: faults, writes to every site, and the clients' choice of a site.

use std::sync::atomic::Ordering::Relaxed;

use duractor::site::SiteRole;

use super::{
    super::{STEP, faults, load::Load},
    entities,
    wan::Wan,
};
use crate::scenarios::{deployment::Deployment, prelude::*};

/// The longest pause between two writes to multi-site entities, and the longest delay of an alarm.
const PAUSE_MS: u64 = 250;
const ALARM_MS: u64 = 3_000;

/// Injects faults for some time.
pub(super) async fn inject_faults(wan: Arc<Wan>, ms: u64, mut rng: Rng) {
    wan.state().loss = [0.0, 0.03][rng.index(2)];
    for _ in 0..ms / STEP.as_millis() as u64 {
        sleep(STEP).await;
        let (worlds, rate) = (wan.worlds(), wan.run.plan.fault_rate / 2.0);
        if rng.chance(rate) {
            faults::inject(&worlds[rng.index(worlds.len())], &wan.bucket, &mut rng);
        }
        if rng.chance(rate / 2.0) {
            wan.state().cut.insert((rng.index(worlds.len()), rng.index(worlds.len())));
            wan.run.recorder.fault("partition_between_sites");
        } else if rng.chance(0.03) {
            wan.state().cut.pop_first();
        }
    }
    wan.state().cut.clear();
    wan.state().loss = 0.0;
}

/// Sends the clients to any site with a node that considers it the primary, so that two primaries
/// would both get writes.
pub(super) async fn direct_clients(wan: Arc<Wan>, load: Arc<Load>, mut rng: Rng) {
    loop {
        sleep(STEP).await;
        let worlds = wan.worlds();
        let world = &worlds[rng.index(worlds.len())];
        let role = world.process(world.any_node(&mut rng)).map(|(_, node)| node.site_role());
        if role == Some(SiteRole::Primary) || rng.chance(0.05) {
            load.redirect(world.clone());
        }
    }
}

/// The writes to multi-site entities and alarms, which share their numbers.
#[derive(Default)]
pub(super) struct Writes {
    pub(super) next: AtomicU64,
    pub(super) acked: Lock<BTreeSet<u64>>,
}

impl Writes {
    pub(super) async fn write_everywhere(
        self: Arc<Self>,
        wan: Arc<Wan>,
        load: Arc<Load>,
        mut rng: Rng,
    ) {
        while !load.is_ending() {
            let (worlds, number) = (wan.worlds(), self.next.fetch_add(1, Relaxed));
            let world = &worlds[rng.index(worlds.len())];
            let (node, ms) = (world.any_node(&mut rng), 1 + rng.below(ALARM_MS));
            if world.on(node, |node| entities::write(node, number)).await.is_ok() {
                self.acked.lock().insert(number);
                wan.run.recorder.count("multi_site_writes");
            }
            // Only the primary accepts this.
            let _ = world.on(node, |node| entities::set_alarm(node, number, ms)).await;
            sleep(Duration::from_millis(1 + rng.below(PAUSE_MS))).await;
        }
    }
}
