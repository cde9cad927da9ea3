//! Tests of scheduled tasks: each occurrence runs once, despite node failures.

use duractor::Schedule;

use crate::common::*;

/// 2001-09-09 01:46:40 UTC, 20 s before the start of a minute.
const START: u64 = 1_000_000_000_000;
const FIRST: u64 = START + 20_000;
const MINUTE: u64 = 60_000;

/// Record of the runs.
#[derive(Default)]
struct Seen {
    running: AtomicUsize,
    /// Node, minutes since the first occurrence, and fencing token of each started run.
    begun: Mutex<Vec<(u32, u64, u64)>>,
    done: Mutex<Vec<u64>>,
    fails: AtomicBool,
}

struct Running<'a>(&'a Seen);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, SeqCst);
    }
}

impl Seen {
    async fn run(&self, node: u32, occurrence: Occurrence) -> Result<(), String> {
        assert_eq!(self.running.fetch_add(1, SeqCst), 0, "two runs overlap");
        let _running = Running(self);
        let minute = (occurrence.at().0 - FIRST) / MINUTE;
        assert_eq!(occurrence.id(), format!("each-minute@{}", FIRST + minute * MINUTE));
        self.begun.lock().unwrap().push((node, minute, occurrence.token()));
        sleep(secs(10)).await;
        if self.fails.load(SeqCst) {
            return Err("planted".to_owned());
        }
        self.done.lock().unwrap().push(minute);
        Ok(())
    }

    fn begun(&self) -> Vec<(u32, u64)> {
        self.begun.lock().unwrap().iter().map(|(node, minute, _)| (*node, *minute)).collect()
    }

    /// Returns whether each run had a higher token than the previous one.
    fn tokens_rise(&self) -> bool {
        self.begun.lock().unwrap().windows(2).all(|two| two[0].2 < two[1].2)
    }

    fn done(&self) -> Vec<u64> {
        self.done.lock().unwrap().clone()
    }
}

struct Test {
    seen: Arc<Seen>,
    clock: Arc<WallClock>,
}

impl Test {
    fn new() -> Self {
        Self { seen: Arc::default(), clock: WallClock::starting_at(START) }
    }

    async fn start(&self, builder: NodeBuilder, node: u32, schedule: Schedule) -> Node {
        let seen = self.seen.clone();
        let run = move |occurrence| {
            let seen = seen.clone();
            async move { Ok(seen.run(node, occurrence).await?) }
        };
        let env = env_with(self.clock.clone());
        builder.env(env).scheduled("each-minute", schedule, run).start().await.unwrap()
    }

    /// Waits until `seconds` after the first occurrence.
    async fn until(&self, seconds: u64) {
        tokio::time::sleep_until(self.clock.start + secs(20 + seconds)).await;
    }
}

fn each_minute() -> Schedule {
    Schedule::cron("* * * * *")
}

#[tokio::test(start_paused = true)]
async fn handoff_neither_loses_nor_duplicates_occurrences() {
    let (test, group) = (Test::new(), Group::new());
    let views = [View::new(&group, 1), View::new(&group, 2)];
    let mut nodes = Vec::new();
    for (number, view) in (1..).zip(&views) {
        nodes.push(test.start(view.builder(), number, each_minute()).await);
    }
    let elect = |leader: usize| group.elect(Some(&views[leader]), &[&views[0], &views[1]]);
    elect(0);
    test.until(75).await;
    assert_eq!(test.seen.begun(), [(1, 0), (1, 1)]);
    // Move the shard between two occurrences.
    elect(1);
    test.until(125).await;
    // Move it during an occurrence, which is rerun. Then leave the shard without an owner when the
    // next one is due.
    elect(0);
    test.until(170).await;
    group.elect(None, &[&views[0], &views[1]]);
    test.until(185).await;
    elect(1);
    test.until(305).await;
    let begun = [(1, 0), (1, 1), (2, 2), (1, 2), (2, 3), (2, 4), (2, 5)];
    assert_eq!(test.seen.begun(), begun);
    test.until(315).await;
    assert_eq!(test.seen.done(), [0, 1, 2, 3, 4, 5]);
    assert!(test.seen.tokens_rise(), "{:?}", test.seen.begun.lock().unwrap());
    finish_all(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn occurrences_missed_during_outage_run_once() {
    let (test, world) = (Test::new(), World::new());
    let node = test.start(world.builder(), 1, each_minute()).await;
    test.until(75).await;
    node.kill().await;
    test.until(60 * 60 + 30).await;
    let node = test.start(world.builder(), 1, each_minute()).await;
    test.until(60 * 61 + 15).await;
    assert_eq!(test.seen.done(), [0, 1, 60, 61]);
    // Kill the node during an occurrence. It is rerun, although later ones are due.
    test.until(60 * 62 + 5).await;
    node.kill().await;
    test.until(60 * 70).await;
    let node = test.start(world.builder(), 1, each_minute()).await;
    test.until(60 * 70 + 30).await;
    assert_eq!(test.seen.done(), [0, 1, 60, 61, 62, 70]);
    assert_eq!(test.seen.begun()[4..], [(1, 62), (1, 62), (1, 70)]);
    // Completion is durable, even if the node dies right afterwards.
    node.kill().await;
    let node = test.start(world.builder(), 1, each_minute()).await;
    test.until(60 * 70 + 59).await;
    assert_eq!(test.seen.done().len(), 6);
    assert!(test.seen.tokens_rise(), "tokens increase across restarts");
    finish(node).await;
}

/// A running occurrence gets time to finish while the node is still serving, so the next owner does
/// not repeat it.
#[tokio::test(start_paused = true)]
async fn occurrence_finishing_during_shutdown_is_recorded() {
    let (test, group) = (Test::new(), Group::new());
    let views = [View::new(&group, 1), View::new(&group, 2)];
    let elect = |leader: usize| group.elect(Some(&views[leader]), &[&views[0], &views[1]]);
    elect(0);
    let node = test.start(views[0].builder(), 1, each_minute()).await;
    test.until(5).await;
    assert_eq!((test.seen.begun(), test.seen.done()), (vec![(1, 0)], vec![]));
    finish(node).await;
    assert_eq!(test.seen.done(), [0]);
    elect(1);
    let node = test.start(views[1].builder(), 2, each_minute()).await;
    test.until(55).await;
    assert_eq!(test.seen.begun(), [(1, 0)]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn missed_occurrences_can_be_skipped() {
    let (test, world) = (Test::new(), World::new());
    let schedule = || each_minute().skip_missed(secs(15));
    let node = test.start(world.builder(), 1, schedule()).await;
    test.until(15).await;
    node.kill().await;
    test.until(10 * 60 + 16).await;
    let node = test.start(world.builder(), 1, schedule()).await;
    test.until(11 * 60 + 15).await;
    node.kill().await;
    test.until(12 * 60 + 14).await;
    let node = test.start(world.builder(), 1, schedule()).await;
    test.until(12 * 60 + 30).await;
    assert_eq!(test.seen.done(), [0, 11, 12]);
    finish(node).await;
}

/// An occurrence that a running node waits for is not missed, even if the node wakes later than
/// `skip_missed` allows.
#[tokio::test(start_paused = true)]
async fn awaited_occurrence_is_not_skipped() {
    let (test, world) = (Test::new(), World::new());
    let schedule = each_minute().skip_missed(Duration::ZERO);
    let node = test.start(world.builder(), 1, schedule).await;
    test.until(58).await;
    // The next occurrence is already past when the clock is next read.
    test.clock.ahead_ms.store(4_000, SeqCst);
    test.until(75).await;
    assert_eq!(test.seen.done(), [0, 1]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn failed_occurrence_is_retried_until_it_succeeds() {
    let (test, world) = (Test::new(), World::new());
    let node = test.start(world.builder(), 1, each_minute()).await;
    test.seen.fails.store(true, SeqCst);
    test.until(305).await;
    let failed = test.seen.begun().iter().filter(|(_, minute)| *minute == 0).count();
    assert!(failed > 3, "{:?}", test.seen.begun());
    let tokens_rise = test.seen.tokens_rise();
    assert!(tokens_rise, "tokens also increase within one run of the schedule's singleton");
    test.seen.fails.store(false, SeqCst);
    test.until(375).await;
    assert_eq!(test.seen.done(), [0, 5, 6]);
    finish(node).await;
}

/// A changed expression applies from when it is first seen. Earlier occurrences are not caught up.
#[tokio::test(start_paused = true)]
async fn changed_expression_applies_from_then_on() {
    let (test, world) = (Test::new(), World::new());
    let node = test.start(world.builder(), 1, Schedule::cron("0 * * * *")).await;
    test.until(100).await;
    node.kill().await;
    let node = test.start(world.builder(), 1, each_minute()).await;
    test.until(115).await;
    assert_eq!(test.seen.begun(), []);
    test.until(135).await;
    assert_eq!(test.seen.done(), [2]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn occurrence_lists_entities_through_its_node() {
    let (world, (listed, mut lists)) = (World::new(), tokio::sync::mpsc::unbounded_channel());
    let list = move |occurrence: Occurrence| {
        let listed = listed.clone();
        async move { Ok(listed.send(occurrence.node().await.keys::<Account>(None, 9).await?)?) }
    };
    let node = world.builder().env(env_with(WallClock::starting_at(START)));
    let node = node.register(Account::default()).scheduled("bill", each_minute(), list);
    let node = node.start().await.unwrap();
    node.entity::<Account>("a").unwrap().ask(Add { by: 1 }).await.unwrap();
    assert_eq!(lists.recv().await.unwrap(), ["a"]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_schedules_are_rejected() {
    let world = World::new();
    let idle = async |_: Occurrence| Ok(());
    let error = world.builder().scheduled("n", "0 25 * * *", idle).start().await.err().unwrap();
    assert!(matches!(&error, NodeError::InvalidSchedule { name, .. } if name == "n"), "{error}");
    let twice = world.builder().scheduled("n", "@daily", idle).scheduled("n", "@daily", idle);
    assert_err!(twice.start().await, NodeError::DuplicateSingleton { .. });
}

#[tokio::test(start_paused = true)]
async fn schedule_runs_in_its_time_zone() {
    let (test, world) = (Test::new(), World::new());
    // The second minute is 01:48 UTC.
    let node = test.start(world.builder(), 1, "CRON_TZ=Asia/Kolkata 18 7 * * *".into()).await;
    test.until(135).await;
    assert_eq!(test.seen.done(), [1]);
    finish(node).await;
    let schedule = Schedule::cron("@daily").time_zone("Asia/Atlantis");
    let builder = World::new().builder().scheduled("n", schedule, async |_: Occurrence| Ok(()));
    assert_err!(builder.start().await, NodeError::UnknownTimeZone { name, .. } if name == "n");
}

/// A schedule keeps trying to record an occurrence's completion instead of restarting its
/// singleton.
#[tokio::test(start_paused = true)]
async fn completed_occurrence_is_not_rerun_on_full_disk() {
    let test = Test::new();
    let view = View::leading();
    let node = test.start(view.builder(), 1, each_minute()).await;
    test.until(5).await;
    view.fail_writes(Some(disk_full()));
    test.until(35).await;
    assert_eq!((test.seen.begun(), test.seen.done()), (vec![(1, 0)], vec![0]));
    view.fail_writes(None);
    test.until(75).await;
    assert_eq!((test.seen.begun(), test.seen.done()), (vec![(1, 0), (1, 1)], vec![0, 1]));
    node.shutdown().await;
}

/// After a forward step is corrected, the occurrences that it passed over run, and the one that ran
/// early does not run again, even after a restart.
#[tokio::test(start_paused = true)]
async fn schedule_resumes_after_a_corrected_clock_jump() {
    for restarts in [false, true] {
        let (test, world) = (Test::new(), World::new());
        let mut node = test.start(world.builder(), 1, each_minute()).await;
        test.until(15).await;
        test.clock.ahead_ms.store(4 * MINUTE as i64, SeqCst);
        test.until(45).await;
        test.clock.ahead_ms.store(0, SeqCst);
        test.until(135).await;
        assert_eq!(test.seen.done(), [0, 4, 1, 2]);
        if restarts {
            node.kill().await;
            node = test.start(world.builder(), 1, each_minute()).await;
        }
        test.until(315).await;
        assert_eq!(test.seen.done(), [0, 4, 1, 2, 3, 5]);
        finish(node).await;
    }
}

/// A schedule that has never seen the right time waits for a reset.
#[tokio::test(start_paused = true)]
async fn schedule_that_began_with_a_wrong_clock_can_be_reset() {
    let (test, world) = (Test::new(), World::new());
    test.clock.ahead_ms.store(60 * MINUTE as i64, SeqCst);
    let node = test.start(world.builder(), 1, each_minute()).await;
    test.until(15).await;
    assert!(!node.reset_schedule("each-minute").await.unwrap(), "no reset is needed yet");
    test.clock.ahead_ms.store(0, SeqCst);
    test.until(135).await;
    assert_eq!(test.seen.done(), [60]);
    assert!(node.reset_schedule("each-minute").await.unwrap());
    test.until(195).await;
    assert_eq!(test.seen.done(), [60, 3]);
    finish(node).await;
}

/// A failing occurrence started by a clock that is far ahead is abandoned if other occurrences
/// precede it.
#[tokio::test(start_paused = true)]
async fn schedule_failing_during_clock_jump_resumes() {
    let (test, world) = (Test::new(), World::new());
    let node = test.start(world.builder(), 1, each_minute()).await;
    test.until(15).await;
    test.seen.fails.store(true, SeqCst);
    test.clock.ahead_ms.store(60 * MINUTE as i64, SeqCst);
    test.until(45).await;
    test.clock.ahead_ms.store(0, SeqCst);
    test.until(65).await;
    test.seen.fails.store(false, SeqCst);
    test.until(135).await;
    assert_eq!(test.seen.done(), [0, 1, 2]);
    finish(node).await;
}
