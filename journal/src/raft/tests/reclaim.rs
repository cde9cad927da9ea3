//! Tests of dropping the data of a shard that has moved away.

use super::{recovery::Nodes, *};
use crate::disk::crash::Fault;

/// Longer than a replica takes to notice its removal, in virtual time.
const LONG: Duration = Duration::from_secs(4);
const MARKER: &str = "a payload to search for";

fn has_marker(disk: &CrashDisk) -> bool {
    let has = |bytes: Vec<u8>| {
        // The rest of a segment is still zero.
        bytes.windows(MARKER.len()).take(16 << 10).any(|window| window == MARKER.as_bytes())
    };
    disk.names().iter().any(|name| has(disk.read(&Path::new("/log").join(name))))
}

impl Nodes {
    /// Starts a group of which node 2 has the marker in a sealed file and in a segment.
    async fn with_marker() -> (Self, Term) {
        let (nodes, epoch) = Self::new(2, 1).await;
        for expected in [1, 2] {
            nodes.running[&1].append(batch(epoch, expected, MARKER)).await.expect("appended");
            nodes.running[&2].barrier(SHARD).await.expect("a voter");
            if expected == 1 {
                nodes.running[&2].maintain().await.expect("sealed");
            }
        }
        assert!(has_marker(&nodes.disks[&2]));
        (nodes, epoch)
    }

    async fn set_voters(&self, voters: &[u32]) {
        let voters = voters.iter().copied().map(member).collect();
        let changed = self.running[&1].change_members(SHARD, voters, BTreeSet::new());
        timeout(10 * LONG, changed).await.expect("in time").expect("changed");
    }

    async fn reclaim(&self) -> Result<bool, JournalError> {
        sleep(LONG).await;
        self.running[&2].reclaim(SHARD, Box::pin(async { Ok(()) })).await
    }

    async fn restart(&mut self) {
        self.kill(2);
        self.start(2).await;
    }
}

#[tokio::test(start_paused = true)]
async fn moved_shard_is_removed_from_the_files_and_can_return() {
    for (was_down, by_checkpoint) in [(false, false), (false, true), (true, false)] {
        let (mut nodes, epoch) = Nodes::with_marker().await;
        assert!(!nodes.reclaim().await.expect("asked"), "the node is still a member");
        if was_down {
            nodes.disks.insert(3, CrashDisk::default());
            nodes.start(3).await;
            nodes.set_voters(&[1, 2, 3]).await;
            nodes.kill(2);
            nodes.set_voters(&[1, 3]).await;
            nodes.start(2).await;
        } else {
            nodes.set_voters(&[1]).await;
        }
        assert!(nodes.reclaim().await.expect("dropped"));
        assert_eq!(payloads(&nodes.running[&2]).await, [""; 0]);
        assert!(!nodes.reclaim().await.expect("asked"), "nothing is left to drop");
        assert!(!has_marker(&nodes.disks[&2]));

        nodes.running[&1].append(batch(epoch, 3, "b")).await.expect("appended");
        if by_checkpoint {
            nodes.running[&1].maintain().await.expect("sealed");
        }
        nodes.set_voters(if was_down { &[1, 2, 3] } else { &[1, 2] }).await;
        nodes.expect(&["a", MARKER, MARKER, "b"]).await;
        assert_eq!(nodes.running[&1].group(SHARD).forgetful, BTreeSet::new());
        nodes.running[&2].maintain().await.expect("sealed");
        nodes.restart().await;
        nodes.expect(&["a", MARKER, MARKER, "b"]).await;
        sleep(LONG).await;
        let leader = nodes.running[&2].group(SHARD).leader.expect("a leader").node.0;
        nodes.running[&leader].transfer_leadership(SHARD, member(2)).await.expect("transferred");
        let newer = timeout(LONG, claimed(&nodes.running[&2], SHARD)).await.expect("it can lead");
        assert!(newer > epoch);
    }
}

#[tokio::test(start_paused = true)]
async fn drop_survives_a_power_failure_at_any_step() {
    for step in (0..).step_by(5) {
        let (mut nodes, _) = Nodes::with_marker().await;
        nodes.set_voters(&[1]).await;
        let disk = nodes.disks[&2].clone();
        sleep(LONG).await;
        disk.set_fault(Fault::None);
        disk.set_fault(Fault::CrashAt(disk.operations() + step));
        let _ = nodes.running[&2].reclaim(SHARD, Box::pin(async { Ok(()) })).await;
        sleep(LONG / 2).await;
        let has_crashed = disk.is_down();
        nodes.restart().await;
        let found = payloads(&nodes.running[&2]).await;
        assert!(found.is_empty() || found == ["a", MARKER, MARKER], "step {step}: {found:?}");
        // The shard returns before the files are rewritten, or after.
        if step % 2 == 0 {
            nodes.reclaim().await.expect("dropped");
            sleep(LONG).await;
            assert!(!has_marker(&nodes.disks[&2]), "step {step}");
        }
        nodes.set_voters(&[1, 2]).await;
        nodes.expect(&["a", MARKER, MARKER]).await;
        nodes.running[&2].maintain().await.expect("sealed");
        nodes.restart().await;
        assert_eq!(payloads(&nodes.running[&2]).await, ["a", MARKER, MARKER], "step {step}");
        if !has_crashed {
            return assert!(step > 10, "only {step} steps");
        }
    }
}

/// A former member with an outdated log could otherwise win an election among former members.
#[tokio::test(start_paused = true)]
async fn dropped_replica_votes_only_for_candidates_that_have_what_it_had() {
    let (mut nodes, _) = Nodes::with_marker().await;
    nodes.set_voters(&[1]).await;
    assert!(nodes.reclaim().await.expect("dropped"));
    nodes.restart().await;
    let asker = nodes.running[&1].replica(SHARD).expect("running");
    let end = asker.log.state().last.expect("entries");
    let is_granted = async |last: LogId| {
        let call = Call::Vote(VoteRequest::new(RaftVote::new(99, 7), Some(to_log_id(last))));
        let response = asker.peers.call(member(2), SHARD, &call, LONG).await;
        matches!(response, Ok(Response::Vote(vote)) if vote.vote_granted)
    };
    // The first request starts the replica, which then waits for any lease to expire.
    for _ in 0..2 {
        assert!(!is_granted(LogId { index: 2, ..end }).await);
        sleep(LONG).await;
    }
    assert!(is_granted(end).await);
}
