//! Faults at the end of a node's log, where a torn write and corruption look the same.

use super::world::World;
use crate::scenarios::{faults, prelude::*};

/// The frame kinds of a durability mark and of a segment's end.
const MARK: u8 = 4;
const END: u8 = 5;

/// Returns the path, contents and frames of the newest non-empty segment, unless it is complete.
fn active_segment(disk: &SimDisk) -> Option<(PathBuf, Vec<u8>, Vec<Frame>)> {
    let paths = disk.files().into_iter().rev().map(|(path, _)| path);
    let segments =
        paths.filter(|path| path.starts_with(LOG) && path.extension().is_some_and(|e| e == "log"));
    let (path, bytes, frames) = segments
        .filter_map(|path| disk.peek(&path).map(|bytes| (path, frames(&bytes), bytes)))
        .find_map(|(path, frames, bytes)| (!frames.is_empty()).then_some((path, bytes, frames)))?;
    (frames.last()?.kind != END).then_some((path, bytes, frames))
}

/// Cuts power to all nodes, or to all except `but`, and leaves part of a frame at the end of each
/// log. The writer syncs within the step in which it writes, so a crash alone tears nothing.
pub(super) fn tear(world: &Arc<World>, but: NodeId, rng: &mut Rng) {
    let every = rng.chance(0.7);
    for node in world.nodes.values().filter(|node| node.is_up() && (every || node.id != but)) {
        faults::down(world, node.id, Stop::Crashed, 1 + rng.below(100));
        let sim = node.sim();
        let Some((path, bytes, frames)) = active_segment(sim.disk()) else { continue };
        let (Some(last), Some(copied)) = (frames.last(), rng.pick(&frames)) else { continue };
        let (end, len) = (last.at + last.len, 1 + rng.index(copied.len));
        if end + len <= bytes.len() {
            let torn = &bytes[copied.at..copied.at + len];
            // If the disk is failing, the tail may stay intact.
            let _ = sim.disk().mount().open(&path).and_then(|file| {
                file.write_at(end as u64, torn)?;
                file.sync_data()
            });
        }
    }
}

/// Lets one node fall behind, kills the others, and flips a bit in the last group commit of
/// `victim` or in the mark after it. The nodes that have that commit are started last.
pub(super) async fn damage(world: &Arc<World>, victim: NodeId, rng: &mut Rng) {
    let others: Vec<_> = world.nodes.keys().copied().filter(|id| *id != victim).collect();
    let Some(behind) = rng.pick(&others).copied() else { return };
    let election_ms = world.plan.timing.election_max_ms;
    world.stop(behind, Stop::Killed);
    sleep(Duration::from_millis(rng.below(3 * election_ms))).await;
    // Usually strike right after an acknowledgement, while the write has no durability mark.
    let acked = || world.notes().history.acked();
    let (before, wait_ms) = (acked(), if rng.chance(0.8) { 3 * election_ms } else { 0 });
    for _ in (0..wait_ms).take_while(|_| acked() == before) {
        sleep(Duration::from_millis(1)).await;
    }
    for id in world.nodes.keys() {
        world.stop(*id, Stop::Killed);
    }
    let sim = world.node(victim).sim();
    if let Some((path, bytes, frames)) = active_segment(sim.disk())
        && let Some(commit) = frames.iter().rfind(|frame| frame.kind != MARK)
        && let Some(last) = frames.last()
        && (commit.flush..=bytes.len()).contains(&(last.at + last.len))
    {
        let at = commit.flush + rng.index(last.at + last.len - commit.flush);
        world.log_step(67, || format!("node {victim}: corrupting byte {at} of {}", path.display()));
        sim.disk().flip_bit(&path, at as u64, rng.below(8) as u32);
    }
    world.start(behind).await;
    world.start(victim).await;
    if rng.chance(0.3) {
        // The second start no longer sees the damaged tail.
        sleep(Duration::from_millis(rng.below(election_ms))).await;
        world.stop(victim, Stop::Crashed);
        world.start(victim).await;
    }
    sleep(Duration::from_millis(rng.below(6 * election_ms))).await;
    for id in others {
        world.start(id).await;
    }
}
