//! `failover`: the leader is killed or restarted gracefully.

use duractor_lab::process::{Client, client::Deadline};

use super::{
    node::{Order, entity_of},
    start::{cluster_row, groups_of, start},
};
use crate::{cli::Failover, prelude::*};

/// Timeout for a group to accept writes again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Duration of undisturbed load before each trial and after a restart.
const QUIET: Duration = Duration::from_millis(300);
const TICK: Duration = Duration::from_millis(2);

pub(crate) async fn run(run: &Run, args: &Failover) -> Result {
    let dir = run.new_dir()?;
    let before = run.probes(args.event_bytes, 3).await?;
    let cluster = start(run, &dir, 3, &args.groups).await?;
    let load = Load::start(&cluster, args)?;
    sleep(QUIET).await;
    let bar = run.progress("failover", Some((args.trials + args.graceful) as u64));
    let mut rng = Rng::new(run.env.entropy.next_u64());
    let (mut chosen, mut groups, mut gaps) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..args.trials {
        let shard = rng.below(u64::from(args.groups.shards)) as u16;
        let (of_shard, of_all) = kill(&cluster, &load, shard).await?;
        chosen.push(of_shard);
        groups.extend(of_all);
        bar.inc(1);
    }
    for _ in 0..args.graceful {
        let shard = rng.below(u64::from(args.groups.shards)) as u16;
        gaps.push(restart(&cluster, &load, shard).await?);
        bar.inc(1);
    }
    bar.finish_and_clear();
    let acked = load.total.load(Relaxed);
    let seconds = load.stop().await?;
    cluster.shutdown().await?;
    std::fs::remove_dir_all(&dir)?;
    let probe = before.and(run.probes(args.event_bytes, 3).await?);
    let events_per_s = acked as f64 / seconds;
    let row = cluster_row("failover", 3, &args.groups).with("trials", args.trials);
    let all = [("p50", 0.5), ("p99", 0.99), ("worst", 1.0)];
    let row = row
        .quantiles("", &mut chosen, &all)
        .quantiles("groups_", &mut groups, &all)
        .with("graceful_trials", args.graceful)
        .quantiles("graceful_", &mut gaps, &all)
        .number("events_per_s", events_per_s);
    run.print(row, events_per_s, probe)
}

/// Kills a group's leader and restarts it once the other nodes have taken over. Returns the
/// downtime of this group and of every group that the node led.
async fn kill(cluster: &Cluster, load: &Load, shard: u16) -> Result<(Duration, Vec<Duration>)> {
    let victim = led_by(cluster, shard).await?;
    let led = groups_of(cluster, victim).await?;
    load.forget();
    let began = Instant::now();
    cluster.kill(&[victim]).await?;
    let mut took = Vec::new();
    for group in &led {
        took.push(load.first_from_another(*group, victim, began).await? - began);
    }
    let of_shard = led.iter().zip(&took).find(|(group, _)| **group == shard);
    let of_shard = *of_shard.ok_or("the leader changed before it was killed")?.1;
    cluster.restart(victim).await?;
    wait_caught_up(cluster, victim).await?;
    sleep(QUIET).await;
    Ok((of_shard, took))
}

/// Restarts a group's leader gracefully. Returns the longest time without an acknowledged write in
/// any group that it led.
async fn restart(cluster: &Cluster, load: &Load, shard: u16) -> Result<Duration> {
    let node = led_by(cluster, shard).await?;
    let led = groups_of(cluster, node).await?;
    load.forget();
    let began = Instant::now();
    for group in &led {
        // Alternate its groups between the other two nodes.
        let to = (node + u32::from(*group) % 2) % 3 + 1;
        cluster.hand_over(*group, to, RECOVERY_TIMEOUT).await?;
    }
    cluster.stop(node).await?;
    cluster.restart(node).await?;
    wait_caught_up(cluster, node).await?;
    sleep(QUIET).await;
    let end = Instant::now();
    Ok(led.iter().map(|group| load.longest_gap(*group, began, end)).max().unwrap_or_default())
}

pub(super) async fn led_by(cluster: &Cluster, shard: u16) -> Result<u32> {
    cluster.wait_led(RECOVERY_TIMEOUT).await?;
    let leader = cluster.leader(shard).await;
    leader.map(|(node, _)| node).ok_or_else(|| format!("shard {shard} has no leader").into())
}

/// Waits until a restarted node has applied what the leaders had applied when it came back.
pub(super) async fn wait_caught_up(cluster: &Cluster, node: u32) -> Result {
    let end = Instant::now() + RECOVERY_TIMEOUT;
    for shard in 0..cluster.setup().shards {
        let (_, there) = cluster.leader(shard).await.ok_or("a group has no leader")?;
        while cluster.status(node).await?[usize::from(shard)].applied_index < there.applied_index {
            if Instant::now() > end {
                let statuses = cluster.statuses().await;
                return Err(format!("node {node} did not catch up: {statuses}").into());
            }
            sleep(TICK).await;
        }
    }
    Ok(())
}

/// An acknowledged write.
#[derive(Debug, Clone, Copy)]
struct Acked {
    at: Instant,
    by: u32,
}

/// Writers for all groups, and the times at which their writes were acknowledged.
struct Load {
    groups: Arc<Vec<Mutex<Vec<Acked>>>>,
    total: Arc<AtomicU64>,
    writers: JoinSet<Result>,
    stop: Arc<Deadline>,
    began: Instant,
}

impl Load {
    fn start(cluster: &Arc<Cluster>, args: &Failover) -> Result<Self> {
        let shards = args.groups.shards;
        let client = Arc::new(Client::new(cluster.clone()));
        let groups = Arc::new((0..shards).map(|_| Mutex::default()).collect::<Vec<_>>());
        let total = Arc::new(AtomicU64::new(0));
        let (mut writers, stop) = (JoinSet::new(), Arc::new(Deadline::default()));
        let mut wanted = vec![args.writers; usize::from(shards)];
        for entity in 0.. {
            let shard = entity_of(entity)?.shard(shards).0;
            if wanted.iter().all(|wanted| *wanted == 0) {
                break;
            }
            let wanted = &mut wanted[usize::from(shard)];
            if *wanted == 0 {
                continue;
            }
            *wanted -= 1;
            let (client, groups, stop) = (client.clone(), groups.clone(), stop.clone());
            let (total, event_bytes) = (total.clone(), args.event_bytes);
            writers.spawn(async move {
                for number in 0_u64.. {
                    if stop.is_set() {
                        break;
                    }
                    let request = format!("{entity}-{number}");
                    let order = Order::Write { entity, request, event_bytes };
                    let order = serde_json::to_value(order)?;
                    let written = client.write(shard, order, || stop.is_over()).await;
                    written.map_err(|unfinished| unfinished.trouble)?;
                    let acked = Acked { at: Instant::now(), by: client.leader(shard) };
                    total.fetch_add(1, Relaxed);
                    let group: &Mutex<Vec<Acked>> = &groups[usize::from(shard)];
                    group.lock().push(acked);
                }
                Ok(())
            });
        }
        Ok(Self { groups, total, writers, stop, began: Instant::now() })
    }

    /// Discards all recorded acknowledgements except each group's latest.
    fn forget(&self) {
        for mut acked in self.groups.iter().map(Mutex::lock) {
            *acked = acked.last().copied().into_iter().collect();
        }
    }

    /// Waits for the group's first write acknowledged after `began` by a node other than `node`,
    /// and returns its time.
    async fn first_from_another(&self, shard: u16, node: u32, began: Instant) -> Result<Instant> {
        loop {
            let is_first = |acked: &&Acked| acked.at > began && acked.by != node;
            if let Some(first) = self.groups[usize::from(shard)].lock().iter().find(is_first) {
                return Ok(first.at);
            }
            if began.elapsed() > RECOVERY_TIMEOUT {
                let why =
                    format!("shard {shard} still accepts no writes after {RECOVERY_TIMEOUT:?}");
                return Err(why.into());
            }
            sleep(TICK).await;
        }
    }

    /// Returns the longest time without an acknowledged write between `began` and `end`.
    fn longest_gap(&self, shard: u16, began: Instant, end: Instant) -> Duration {
        let times = self.groups[usize::from(shard)].lock().iter().map(|acked| acked.at).collect();
        longest_gap(times, began, end)
    }

    /// Stops all writers and returns how many seconds they ran.
    async fn stop(self) -> Result<f64> {
        self.stop.set(RECOVERY_TIMEOUT);
        let seconds = self.began.elapsed().as_secs_f64();
        finish(self.writers).await.map(|()| seconds)
    }
}

/// Returns the longest gap between consecutive `times` within `began..end`, including the gaps
/// before the first and after the last.
fn longest_gap(mut times: Vec<Instant>, began: Instant, end: Instant) -> Duration {
    times.retain(|time| (began..end).contains(time));
    times.extend([began, end]);
    times.sort_unstable();
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_at_the_ends_count() {
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        let gap = |times: &[u64]| {
            let times = times.iter().map(|ms| at(*ms)).collect();
            longest_gap(times, at(10), at(100)).as_millis()
        };
        assert_eq!(gap(&[]), 90);
        assert_eq!(gap(&[5, 20, 30, 90, 120]), 60);
        assert_eq!(gap(&[80]), 70);
    }
}
