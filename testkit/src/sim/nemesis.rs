//! Random fault injection. Each fault is derived only from the seed and its own number, so omitting
//! some faults leaves the others unchanged.

use std::{sync::Arc, time::Duration};

use duractor_journal::NodeId;
use tokio::time::{Instant, sleep_until};

use super::{
    fault::{Fault, InjectedFault},
    world::{Inner, World},
};
use crate::simulator::{
    disk::{Fault as DiskFault, Op, Rule},
    machines::{LOG, Site},
    network::Stop,
    rng::Rng,
};

/// Configuration of random fault injection during a test. Pass it to
/// [`World::nemesis`](super::World::nemesis).
///
/// # Examples
///
/// ```
/// use duractor_testkit::sim::{Fault, Nemesis};
/// use std::time::Duration;
///
/// let nemesis = Nemesis::of([Fault::Crash, Fault::Partition])
///     .every(Duration::from_millis(300))
///     .at_most(20);
/// ```
#[derive(Debug, Clone)]
pub struct Nemesis {
    faults: Vec<Fault>,
    every: Duration,
    at_most: usize,
    down: Option<usize>,
    swarm: bool,
}

impl Default for Nemesis {
    /// Enables all kinds of faults except full disks. Each seed picks its own subset.
    fn default() -> Self {
        let faults = Fault::ALL.into_iter().filter(|fault| *fault != Fault::FullDisk);
        Self { swarm: true, ..Self::of(faults) }
    }
}

impl Nemesis {
    /// Creates a nemesis that uses all of these kinds of faults in every seed.
    pub fn of(faults: impl IntoIterator<Item = Fault>) -> Self {
        let (faults, every) = (faults.into_iter().collect(), Duration::from_millis(400));
        Self { faults, every, at_most: 1_000, down: None, swarm: false }
    }

    /// Sets the mean time between faults. Defaults to 400 ms.
    #[must_use]
    pub fn every(self, every: Duration) -> Self {
        Self { every, ..self }
    }

    /// Sets the maximum number of faults per run. Defaults to 1,000.
    #[must_use]
    pub fn at_most(self, faults: usize) -> Self {
        Self { at_most: faults, ..self }
    }

    /// Sets how many nodes may be down at once. Defaults to fewer than half of them, or 1 in a
    /// single-node cluster.
    #[must_use]
    pub fn at_most_down(self, nodes: usize) -> Self {
        Self { down: Some(nodes), ..self }
    }

    /// Enables swarm testing: each seed picks a random subset of the fault kinds, so that each kind
    /// is also tested without the others.
    #[must_use]
    pub fn swarm(self) -> Self {
        Self { swarm: true, ..self }
    }
}

/// Draws a run's fault kinds, and the base seed for each fault's target and time.
fn draw(nemesis: &Nemesis, rng: &mut Rng) -> (Vec<Fault>, u64) {
    if !nemesis.swarm {
        return (nemesis.faults.clone(), rng.next_u64());
    }
    let all = nemesis.faults.iter().copied();
    let (later, first): (Vec<_>, Vec<_>) = all.partition(|fault| Fault::DRAWN_LAST.contains(fault));
    let mut faults = first.clone();
    faults.retain(|_| rng.chance(0.4));
    if faults.is_empty() {
        let any = if first.is_empty() { later.as_slice() } else { first.as_slice() };
        faults.extend(rng.pick(any));
    }
    let base = rng.next_u64();
    // Drawn last and rarely, so that most seeds are unaffected by these kinds.
    faults.extend(later.into_iter().filter(|_| rng.chance(0.2)));
    (faults, base)
}

/// Injects faults until the run ends.
pub(super) async fn inject_faults(inner: Arc<Inner>, nemesis: Nemesis) {
    let mut rng = inner.notes.fork_rng();
    let ((faults, base), mut at) = (draw(&nemesis, &mut rng), Instant::now());
    for number in 0..nemesis.at_most {
        let mut rng = Rng::new(crate::simulator::rng::mix(base ^ number as u64));
        at += nemesis.every.mul_f64(rng.below(2_000) as f64 / 1_000.0);
        // Do not keep the run waiting for a fault scheduled after its end.
        tokio::select! {
            biased;
            () = inner.until_end() => return,
            () = sleep_until(at) => {}
        }
        let Some(fault) = rng.pick(&faults).copied() else { return };
        if inner.broken.lock().is_restoring {
            continue;
        }
        if inner.only.as_ref().is_none_or(|only| only.contains(&number)) {
            let minority = match inner.setup.nodes as usize {
                1 => 1,
                nodes => (nodes - 1) / 2,
            };
            let most = nemesis.down.unwrap_or(minority);
            one(&inner, number, fault, most, rng);
        }
    }
}

fn one(inner: &Arc<Inner>, number: usize, fault: Fault, most_down: usize, mut rng: Rng) {
    let nodes = u64::from(inner.setup.nodes);
    let node = NodeId(1 + rng.below(nodes) as u32);
    let others: Vec<_> = inner.machines().nodes.keys().copied().filter(|id| *id != node).collect();
    let other = rng.pick(&others).copied();
    let most_ms = 1 << rng.below(12);
    let away_ms = 1 + rng.below(most_ms);
    let (from_all, reverse) = (rng.chance(0.6), rng.chance(0.5));
    let amount = rng.next_u64();
    if fault.takes_down() && inner.down() >= most_down {
        return;
    }
    let peers = if from_all { others } else { other.into_iter().collect() };
    let what = match fault {
        Fault::Crash | Fault::Kill => {
            let how = if fault == Fault::Crash { Stop::Crashed } else { Stop::Killed };
            inner.stop(node, how);
            inner.back_after(node, Duration::from_millis(away_ms));
            let state = if fault == Fault::Crash { "without power" } else { "killed" };
            format!("node {node} is {state} for {away_ms} ms")
        }
        Fault::Restart => {
            let inner = inner.clone();
            tokio::spawn(async move {
                inner.shut_down(node).await;
                inner.back_after(node, Duration::from_millis(away_ms));
            });
            format!("node {node} shuts down and restarts {away_ms} ms later")
        }
        Fault::Partition | Fault::OneWay => {
            let links = peers.iter().flat_map(|other| match (fault, reverse) {
                (Fault::Partition, _) => vec![(node, *other), (*other, node)],
                (_, false) => vec![(node, *other)],
                (_, true) => vec![(*other, node)],
            });
            let links: Vec<_> = links.collect();
            if links.is_empty() {
                return;
            }
            let text: Vec<_> = links.iter().map(|(a, b)| format!("{a} to {b}")).collect();
            inner.cut_for(links, Duration::from_millis(away_ms));
            format!("traffic from {} is blocked for {away_ms} ms", text.join(", "))
        }
        Fault::SlowLink => {
            let (Some(other), delay) = (other, Duration::from_millis(amount % 100)) else { return };
            inner.machines().net.slow(node, other, delay, 0);
            format!("the link from node {node} to {other} is delayed by {delay:?}")
        }
        Fault::Freeze => {
            let ms = away_ms.min(1_000);
            inner.freeze(node, ms);
            format!("node {node} is frozen for {ms} ms")
        }
        Fault::SlowDisk => {
            let time = Duration::from_millis(amount % 300);
            inner.place(node).sim().stall(time);
            format!("node {node}'s disk stalls for {time:?}")
        }
        Fault::Skew => {
            let ms = (amount % 7_200_000) as i64 - 3_600_000;
            inner.place(node).sim().set_skew_ms(ms);
            format!("node {node}'s clock is {ms} ms ahead")
        }
        Fault::FullDisk | Fault::FailedSync if inner.process(node).is_none() => return,
        Fault::FullDisk => {
            inner.fill_for(node, Duration::from_millis(away_ms));
            format!("node {node}'s disk is full for {away_ms} ms")
        }
        Fault::FailedSync => {
            let how = if reverse { DiskFault::MarkClean } else { DiskFault::DropPages };
            let rule = Rule::on(Op::Sync, how).file(LOG).nth(1 + amount % 5);
            inner.fail_sync(node, rule, Duration::from_millis(away_ms));
            format!("node {node}'s log fails to sync, and the node restarts {away_ms} ms later")
        }
        Fault::LostDisk if !inner.can_lose_a_disk() => return,
        Fault::LostDisk => {
            inner.stop(node, Stop::Crashed);
            inner.replace_disk(node);
            inner.start(node, false);
            format!("node {node}'s disk is replaced with an empty one")
        }
    };
    inner.fault(fault.name());
    inner.log_step(50 ^ (fault as u64) << 8, || format!("fault {number}: {what}"));
    let injected = InjectedFault { number, at: inner.recorder.elapsed(), what };
    inner.injected.lock().push(injected);
}

impl World {
    /// Injects random faults from now until the test ends.
    pub fn nemesis(&self, nemesis: Nemesis) {
        let inner = self.inner.clone();
        self.spawn(inject_faults(inner, nemesis));
    }
}
