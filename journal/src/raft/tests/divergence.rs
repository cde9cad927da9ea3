//! Tests of leaders that an old copy of a disk has elected.

use super::{
    recovery::{LONG, Nodes},
    *,
};
use crate::raft::{inbound, recovery_query::log_end};

/// Has node 1 write "b" without node 3, in a new term if `is_elected`, and takes node 2 back to
/// before that. Returns the killed nodes and the term of the write.
async fn rolled_back(is_elected: bool) -> (Nodes, Term) {
    let (mut nodes, mut epoch) = Nodes::new(3, if is_elected { 2 } else { 1 }).await;
    nodes.kill(3);
    let copy = nodes.disks[&2].copy(Keep::Nothing);
    if is_elected {
        transfer(&nodes.running[&2], member(1)).await;
        epoch = claimed(&nodes.running[&1], SHARD).await;
    }
    nodes.running[&1].append(batch(epoch, 1, "b")).await.expect("acknowledged");
    let term = nodes.running[&1].group(SHARD).term;
    nodes.running[&1].shutdown().await;
    nodes.kill(1);
    nodes.kill(2);
    nodes.disks.insert(2, copy);
    (nodes, term)
}

/// Starts nodes 2 and 3, and returns the one that they elect, with its term.
async fn elect(nodes: &mut Nodes) -> (u32, Term) {
    nodes.start(2).await;
    nodes.start(3).await;
    let leads = |n: &u32| nodes.running[n].group(SHARD).role == Role::Leader;
    poll_every(1, || [2, 3].iter().any(leads)).await;
    let leader = [2, 3].into_iter().find(leads).expect("a leader");
    (leader, nodes.running[&leader].group(SHARD).term)
}

/// A replica that sees a second leader of its term moves to the next term instead of following it.
#[tokio::test(start_paused = true)]
async fn second_leader_of_a_term_is_deposed_before_it_commits() {
    let (mut nodes, term) = rolled_back(true).await;
    *nodes.net.drop_append_responses.lock() = true;
    let (leader, again) = elect(&mut nodes).await;
    assert_eq!(again, term, "the copy has forgotten its vote");
    nodes.kill(5 - leader);
    nodes.start(1).await;
    // The second leader's request arrives before node 1 starts an election of its own.
    poll_every(1, || nodes.running[&1].replica(SHARD).is_ok()).await;
    let vote = RaftVote::new_committed(term.0, member(leader).to_u64());
    let request = AppendEntriesRequest::<Group> {
        vote,
        prev_log_id: None,
        entries: vec![],
        leader_commit: None,
    };
    let replica = nodes.running[&1].replica(SHARD).expect("started");
    let reply = inbound::take(&replica, request, 0).await.expect("the engine runs");
    assert!(reply.is_none(), "node 1 follows the second leader");
    assert!(log_end(&replica).await.expect("the engine runs").vote.leader_id.term > term.0);
    *nodes.net.drop_append_responses.lock() = false;
    nodes.expect(&["a", "b"]).await;
}

#[tokio::test(start_paused = true)]
async fn replica_keeps_its_writes_and_reports_a_second_history() {
    for is_elected in [true, false] {
        let (mut nodes, term) = rolled_back(is_elected).await;
        let (leader, again) = elect(&mut nodes).await;
        assert_eq!(again == term, is_elected);
        let owner = nodes.running[&leader].clone();
        let epoch = claimed(&owner, SHARD).await;
        owner.append(batch(epoch, 1, "other")).await.expect("nothing shows the loss");
        nodes.start(1).await;
        nodes.expect_two_histories(1).await;

        nodes.kill(5 - leader);
        assert!(owner.append(batch(epoch, 2, "c")).await.is_err(), "node 1 acknowledges nothing");
        sleep(LONG).await;
        assert_eq!(nodes.running[&1].group(SHARD).leader, None);
        assert_eq!(payloads(&nodes.running[&1]).await, ["a", "b"]);

        // No leader is left that could show the conflict again.
        nodes.kill(leader);
        nodes.kill(1);
        nodes.start(1).await;
        nodes.expect_two_histories(1).await;
        nodes.kill(1);
        let env = env(&nodes.disks[&1], 1);
        LogJournal::force_single_voter(log_config(), env, member(1)).await.expect("forced");
        nodes.start(1).await;
        nodes.expect(&["a", "b"]).await;
    }
}
