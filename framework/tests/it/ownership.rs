//! Tests of what happens to commands when shard leadership, and with it entity ownership, changes.

use crate::common::{group::SHARDS, *};

/// Two nodes that share one journal, initially without a leader.
struct Pair {
    group: Arc<Group>,
    views: [Arc<View>; 2],
    nodes: [Node; 2],
}

impl Pair {
    async fn start() -> Self {
        let group = Group::new();
        let views = [View::new(&group, 1), View::new(&group, 2)];
        let nodes = [start(&views[0]).await, start(&views[1]).await];
        Self { group, views, nodes }
    }

    /// Starts the pair and elects the first node.
    async fn led() -> Self {
        let pair = Self::start().await;
        pair.elect(0).await;
        pair
    }

    async fn elect(&self, leader: usize) {
        self.group.elect(Some(&self.views[leader]), &[&self.views[0], &self.views[1]]);
        settle().await;
    }

    async fn finish(self) {
        for (node, view) in self.nodes.into_iter().zip(&self.views) {
            view.fail_claims(0);
            finish(node).await;
        }
    }
}

async fn start(view: &Arc<View>) -> Node {
    view.builder().register(Account::default()).start().await.unwrap()
}

/// Runs every task that can make progress, advancing time by only 2 ms.
async fn settle() {
    // Claims start with a zero-length sleep, which the clock rounds up.
    sleep(millis(2)).await;
    run_ready_tasks().await;
}

fn add(node: &Node, key: &str, by: i64) -> JoinHandle<Result<i64, AskError>> {
    spawn_ask(account(node, key).ask(Add { by }))
}

fn get(node: &Node, key: &str) -> JoinHandle<Result<i64, AskError>> {
    spawn_ask(account(node, key).ask(Get {}))
}

#[track_caller]
fn assert_not_owner(result: Result<i64, AskError>, of: Option<&View>) {
    let error = result.unwrap_err();
    let AskError::NotOwner { leader, .. } = &error else { panic!("{error}") };
    assert_eq!(*leader, of.map(|view| view.me));
    assert_eq!(error.commit_status(), CommitStatus::None);
}

#[tokio::test(start_paused = true)]
async fn only_shard_leader_accepts_commands() {
    let pair = Pair::start().await;
    let [one, two] = &pair.nodes;
    assert_not_owner(get(one, "a").await.unwrap(), None);
    pair.elect(0).await;
    assert_eq!(add(one, "a", 5).await.unwrap().unwrap(), 5);
    assert_not_owner(add(two, "a", 1).await.unwrap(), Some(&pair.views[0]));
    assert_eq!(active::<Account>(two), 0, "a rejected command activates no entity");
    assert_eq!(two.command_stats().accepted, 0);
    pair.elect(1).await;
    let total = add(two, "a", 1).await.unwrap().unwrap();
    assert_eq!(total, 6, "the new owner recovers from the same events");
    assert_not_owner(add(one, "a", 1).await.unwrap(), Some(&pair.views[1]));
    assert_eq!(active::<Account>(one), 0, "the old owner's entities were evicted");
    pair.elect(0).await;
    let total = get(one, "a").await.unwrap().unwrap();
    assert_eq!(total, 6, "no state from the first ownership epoch remains");
    pair.finish().await;
}

#[tokio::test(start_paused = true)]
async fn duplicate_at_next_owner_gets_original_reply() {
    let pair = Pair::led().await;
    let ask = |node: &Node| account(node, "a").ask(Add { by: 5 }).request_id(request("r"));
    assert_eq!(ask(&pair.nodes[0]).await.unwrap(), 5);
    pair.elect(1).await;
    assert_eq!(ask(&pair.nodes[1]).await.unwrap(), 5);
    assert_eq!(get(&pair.nodes[1], "a").await.unwrap().unwrap(), 5);
    pair.finish().await;
}

#[tokio::test(start_paused = true)]
async fn ownership_loss_rejects_queued_commands_and_completes_in_flight_ones() {
    let pair = Pair::led().await;
    let node = pair.views[0].builder().register(few_in_flight()).start().await.unwrap();
    add(&node, "a", 1).await.unwrap().unwrap();
    pair.group.memory.hold();
    let (first, second) = (add(&node, "a", 10), add(&node, "a", 20));
    let (queued, read) = (add(&node, "a", 40), get(&node, "a"));
    settle().await;
    assert_eq!(pair.group.memory.held(), 2);
    pair.elect(1).await;
    assert_not_owner(queued.await.unwrap(), Some(&pair.views[1]));
    assert_not_owner(read.await.unwrap(), Some(&pair.views[1]));
    let are_waiting = !first.is_finished() && !second.is_finished();
    assert!(are_waiting, "the journal has not reported the outcome yet");
    pair.group.memory.release();
    assert_eq!((first.await.unwrap().unwrap(), second.await.unwrap().unwrap()), (11, 31));
    settle().await;
    assert_eq!(active::<Account>(&node), 0);
    assert_eq!(get(&pair.nodes[1], "a").await.unwrap().unwrap(), 31);
    finish(node).await;
    pair.finish().await;
}

fn few_in_flight() -> Account {
    Account { settings: EntitySettings::default().max_in_flight(2) }
}

#[tokio::test(start_paused = true)]
async fn unknown_journal_outcome_is_reported_as_unknown() {
    let pair = Pair::led().await;
    let node = &pair.nodes[0];
    add(node, "a", 1).await.unwrap().unwrap();
    let lost = |shard| JournalError::OutcomeUnknown { shard, reason: "planted".into() };
    let shard = account(node, "a").id().shard(SHARDS);
    pair.views[0].fail_writes(Some(lost(shard)));
    let error = assert_err!(add(node, "a", 1).await.unwrap(), AskError::OutcomeUnknown { .. });
    assert_eq!(error.commit_status(), CommitStatus::Unknown);
    // The node remains the owner, so the entity recovers and continues.
    pair.views[0].fail_writes(None);
    assert_eq!(add(node, "a", 1).await.unwrap().unwrap(), 2);
    pair.finish().await;
}

/// The journal rejects writes during a leadership transfer, before the node learns of it. An entity
/// that restarted at once would be rejected in a tight loop.
#[tokio::test(start_paused = true)]
async fn entity_rejected_by_journal_waits_for_ownership_change() {
    let pair = Pair::led().await;
    let node = &pair.nodes[0];
    let begun = Instant::now();
    add(node, "a", 1).await.unwrap().unwrap();
    assert!(begun.elapsed() < millis(10));
    let shard = account(node, "a").id().shard(SHARDS);
    pair.views[0].fail_writes(Some(JournalError::NotLeader { shard, leader: None }));
    assert_not_owner(add(node, "a", 1).await.unwrap(), None);
    pair.views[0].fail_writes(None);
    assert_eq!(add(node, "a", 1).await.unwrap().unwrap(), 2);
    assert!(begun.elapsed() >= millis(50), "{:?}", begun.elapsed());
    pair.finish().await;
}

/// Without a time limit, a deposed owner's entity and its callers would wait forever.
#[tokio::test(start_paused = true)]
async fn unreported_journal_outcome_becomes_unknown_after_timeout() {
    let pair = Pair::led().await;
    let node = &pair.nodes[0];
    add(node, "a", 1).await.unwrap().unwrap();
    pair.views[0].mute_writes();
    let one = account(node, "a").ask(Add { by: 1 }).timeout(secs(60));
    let one = spawn_ask(one);
    settle().await;
    let begun = Instant::now();
    pair.elect(1).await;
    assert!(!one.is_finished());
    assert_err!(one.await.unwrap(), AskError::OutcomeUnknown { .. });
    assert!(begun.elapsed() < secs(2), "{:?}", begun.elapsed());
    assert_eq!(get(&pair.nodes[1], "a").await.unwrap().unwrap(), 2, "the write did take effect");
    settle().await;
    assert_eq!(active::<Account>(node), 0);
    pair.finish().await;
}

#[tokio::test(start_paused = true)]
async fn write_rejected_by_journal_names_new_leader() {
    let pair = Pair::led().await;
    let node = &pair.nodes[0];
    add(node, "a", 1).await.unwrap().unwrap();
    // The journal learns of the new leader before the node does.
    pair.views[0].cut();
    pair.elect(1).await;
    let (first, second) = (add(node, "a", 1), add(node, "a", 1));
    assert_not_owner(first.await.unwrap(), Some(&pair.views[1]));
    assert_not_owner(second.await.unwrap(), Some(&pair.views[1]));
    pair.views[0].heal();
    settle().await;
    assert_eq!(active::<Account>(node), 0);
    assert_eq!(get(&pair.nodes[1], "a").await.unwrap().unwrap(), 1);
    pair.finish().await;
}

#[tokio::test(start_paused = true)]
async fn commands_wait_for_the_claim() {
    let pair = Pair::start().await;
    pair.views[0].fail_claims(16);
    let node = &pair.nodes[0];
    pair.elect(0).await;
    let (one, two) = (add(node, "a", 1), get(node, "b"));
    settle().await;
    assert!(!one.is_finished() && !two.is_finished());
    assert_eq!((one.await.unwrap().unwrap(), two.await.unwrap().unwrap()), (1, 0));
    assert!(pair.views[0].claims.load(SeqCst) > 16, "every shard was claimed, with retries");
    pair.finish().await;
}

#[tokio::test(start_paused = true)]
async fn wait_for_claim_is_bounded() {
    let pair = Pair::start().await;
    pair.views[0].fail_claims(usize::MAX);
    let node = &pair.nodes[0];
    pair.elect(0).await;
    let begun = Instant::now();
    let error = assert_err!(get(node, "a").await.unwrap(), AskError::Unavailable { .. });
    assert_eq!(error.commit_status(), CommitStatus::None);
    assert_eq!(begun.elapsed().as_secs(), 2);
    // Leadership is lost while a command is waiting.
    let waiting = get(node, "a");
    settle().await;
    pair.elect(1).await;
    assert_not_owner(waiting.await.unwrap(), Some(&pair.views[1]));
    assert_eq!(active::<Account>(node), 0);
    pair.finish().await;
}

/// A reply from memory waits for an ownership confirmation, so it cannot miss a successor's write.
#[tokio::test(start_paused = true)]
async fn partitioned_owner_serves_no_reads() {
    let pair = Pair::led().await;
    let [old, new] = &pair.nodes;
    add(old, "a", 1).await.unwrap().unwrap();
    assert_eq!(get(old, "a").await.unwrap().unwrap(), 1);
    pair.views[0].cut();
    pair.elect(1).await;
    add(new, "a", 1).await.unwrap().unwrap();
    let stale = get(old, "a");
    let mismatch = account(old, "a").ask(Get {}).expected_revision(seq(7));
    let mismatch = spawn_ask(mismatch);
    settle().await;
    let are_waiting = !stale.is_finished() && !mismatch.is_finished();
    assert!(are_waiting, "the old owner cannot confirm its ownership");
    pair.views[0].confirm_now();
    assert_not_owner(stale.await.unwrap(), Some(&pair.views[1]));
    assert_not_owner(mismatch.await.unwrap(), Some(&pair.views[1]));
    // Nor does it return its local history as if it were complete.
    pair.views[0].heal();
    settle().await;
    assert_err!(account(old, "a").history(seq(1), 10).await, AskError::NotOwner { .. });
    assert_eq!(account(old, "a").local_history(seq(1), 10).await.unwrap().len(), 2);
    assert_eq!(account(new, "a").history(seq(1), 10).await.unwrap().len(), 2);
    pair.finish().await;
}

/// The node leads again without having noticed that it lost leadership, so its in-memory state is
/// stale.
#[tokio::test(start_paused = true)]
async fn owner_that_unknowingly_regained_shard_sees_intervening_writes() {
    let pair = Pair::led().await;
    let [old, new] = &pair.nodes;
    add(old, "a", 1).await.unwrap().unwrap();
    pair.views[0].cut();
    pair.elect(1).await;
    add(new, "a", 1).await.unwrap().unwrap();
    pair.elect(0).await;
    let read = get(old, "a");
    settle().await;
    assert!(!read.is_finished());
    pair.views[0].confirm_now();
    // Its epoch is stale, so the read is rejected and the shard is claimed again.
    assert_not_owner(read.await.unwrap(), None);
    sleep(millis(50)).await;
    let read = get(old, "a");
    settle().await;
    pair.views[0].confirm_now();
    assert_eq!(read.await.unwrap().unwrap(), 2);
    pair.views[0].heal();
    settle().await;
    assert_eq!(add(old, "a", 1).await.unwrap().unwrap(), 3);
    pair.finish().await;
}

#[tokio::test(start_paused = true)]
async fn reads_of_a_shard_share_their_confirmations() {
    let pair = Pair::led().await;
    let node = &pair.nodes[0];
    let in_first = |key: &String| account(node, key).id().shard(SHARDS) == ShardId(0);
    let keys: Vec<_> = (0..).map(|n| format!("k{n}")).filter(in_first).take(20).collect();
    for key in &keys {
        add(node, key, 1).await.unwrap().unwrap();
    }
    assert_eq!(pair.views[0].confirms.load(SeqCst), 0, "writes need no confirmation");
    pair.views[0].cut();
    let reads: Vec<_> = (0..100).map(|n| get(node, &keys[n % keys.len()])).collect();
    settle().await;
    let confirms = pair.views[0].confirms.load(SeqCst);
    assert_eq!(confirms, 1, "the other reads wait for the next confirmation");
    assert!(reads.iter().all(|read| !read.is_finished()));
    pair.views[0].heal();
    for read in reads {
        assert_eq!(read.await.unwrap().unwrap(), 1);
    }
    assert_eq!(pair.views[0].confirms.load(SeqCst), 2);
    pair.finish().await;
}

/// A confirmation that started before the read arrived does not cover it.
#[tokio::test(start_paused = true)]
async fn read_waits_for_confirmation_started_after_it() {
    let pair = Pair::led().await;
    let node = &pair.nodes[0];
    add(node, "a", 1).await.unwrap().unwrap();
    pair.views[0].cut();
    let first = get(node, "a");
    settle().await;
    let second = get(node, "a");
    settle().await;
    pair.views[0].confirm_now();
    assert_eq!(first.await.unwrap().unwrap(), 1);
    settle().await;
    assert!(!second.is_finished());
    pair.views[0].confirm_now();
    assert_eq!(second.await.unwrap().unwrap(), 1);
    pair.views[0].heal();
    pair.finish().await;
}

#[tokio::test(start_paused = true)]
async fn read_skips_confirmation_if_journal_has_confirmed_ownership() {
    let pair = Pair::led().await;
    let (node, view) = (&pair.nodes[0], &pair.views[0]);
    add(node, "a", 1).await.unwrap().unwrap();
    view.cut();
    let earlier = get(node, "a");
    settle().await;
    assert!(!earlier.is_finished());
    view.sure.store(true, SeqCst);
    assert_eq!(get(node, "a").await.unwrap().unwrap(), 1);
    assert_eq!(earlier.await.unwrap().unwrap(), 1, "the earlier read is covered too");
    assert_eq!(view.confirms.load(SeqCst), 1);
    view.heal();
    pair.finish().await;
}

/// A single node never needs a confirmation.
#[tokio::test(start_paused = true)]
async fn reads_need_no_confirmation_if_owner_never_changes() {
    let group = Group::new();
    let view = View::new(&group, 1);
    view.own_permanently();
    let node = start(&view).await;
    assert_eq!(add(&node, "a", 1).await.unwrap().unwrap(), 1);
    assert_eq!(get(&node, "a").await.unwrap().unwrap(), 1);
    assert_eq!(account(&node, "a").history(seq(1), 10).await.unwrap().len(), 1);
    assert_eq!(view.confirms.load(SeqCst), 0);
    finish(node).await;
}

/// Stashed commands and timers end with the ownership epoch.
#[tokio::test(start_paused = true)]
async fn in_memory_state_does_not_outlive_ownership_epoch() {
    let pair = Pair::led().await;
    let node = &pair.nodes[0];
    account(node, "a").ask(PanicInApply {}).await.unwrap_err();
    account(node, "a").ask(AddLater { name: "t".into(), after_ms: 1000, by: 7 }).await.unwrap();
    let stashed = account(node, "a").ask(WhenPositive {}).timeout(secs(60));
    let stashed = spawn_ask(stashed);
    settle().await;
    pair.elect(1).await;
    assert_not_owner(stashed.await.unwrap(), Some(&pair.views[1]));
    pair.elect(0).await;
    sleep(secs(3)).await;
    assert_eq!(get(node, "a").await.unwrap().unwrap(), 0, "the timer was not left running");
    pair.finish().await;
}

/// A deterministic pseudo-random number generator.
struct TestRng(u64);

impl TestRng {
    fn below(&mut self, n: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % n
    }
}

/// A client's counts for one account, which give lower and upper bounds on its total.
#[derive(Default)]
struct Known {
    acknowledged: i64,
    unknown: i64,
}

async fn elections(seed: u64) {
    let pair = Pair::led().await;
    let rng = &mut TestRng(seed);
    let mut known: Vec<Known> = (0..6).map(|_| Known::default()).collect();
    let mut reads = 0;
    for _ in 0..40 {
        match rng.below(8) {
            0 | 1 => {
                let leader = rng.below(2) as usize;
                pair.group.elect(Some(&pair.views[leader]), &[&pair.views[0], &pair.views[1]]);
            }
            2 => pair.views[rng.below(2) as usize].cut(),
            3 => pair.views.iter().for_each(|view| view.heal()),
            4 => pair.views.iter().for_each(|view| view.confirm_now()),
            5 => pair.group.memory.hold(),
            6 => pair.group.memory.release(),
            _ => sleep(millis(rng.below(30))).await,
        }
        let asks: Vec<_> = (0..rng.below(12))
            .map(|_| {
                let (account, node) = (rng.below(6) as usize, rng.below(2) as usize);
                let (key, floor) = (format!("k{account}"), known[account].acknowledged);
                let node = &pair.nodes[node];
                let read = rng.below(3) == 0;
                (account, read, floor, if read { get(node, &key) } else { add(node, &key, 1) })
            })
            .collect();
        sleep(millis(rng.below(20))).await;
        pair.views.iter().for_each(|view| view.confirm_now());
        pair.group.memory.release();
        for (account, read, floor, ask) in asks {
            let known = &mut known[account];
            match ask.await.unwrap() {
                Ok(total) if read => {
                    reads += 1;
                    assert!(total >= floor, "seed {seed}: read {total}, acknowledged {floor}");
                }
                Ok(_) => known.acknowledged += 1,
                Err(error) if !read && error.commit_status() == CommitStatus::Unknown => {
                    known.unknown += 1
                }
                Err(_) => {}
            }
        }
    }
    assert!(reads > 0, "seed {seed}");
    pair.views.iter().for_each(|view| view.heal());
    pair.elect(0).await;
    for (account, known) in known.iter().enumerate() {
        let total = get(&pair.nodes[0], &format!("k{account}")).await.unwrap().unwrap();
        let most = known.acknowledged + known.unknown;
        assert!((known.acknowledged..=most).contains(&total), "seed {seed}: {total}");
    }
    pair.finish().await;
}

mod slow {
    use super::*;

    /// Runs many callers through random elections, partitions and held commits. No acknowledged write
    /// may be lost, no read may miss a write acknowledged before it, and every command must be
    /// accounted for.
    #[tokio::test(start_paused = true)]
    #[ignore = "slow; .ci/full runs it"]
    async fn random_elections() {
        for seed in 0..300 {
            elections(seed).await;
        }
    }
}
