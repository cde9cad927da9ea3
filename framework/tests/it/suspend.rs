//! Tests of locks, singletons and leader work on a machine that is suspended.
//!
//! Suspended time counts against leases, although the monotonic clock stops during a suspend.

use std::pin::pin;

use crate::common::*;

const TTL: Duration = secs(100);
const SOON: Duration = secs(1);

/// A clock of a machine that the test suspends. Tokio's clock does not advance meanwhile.
#[derive(Default)]
struct SuspendedClock(Mutex<Duration>);

impl SuspendedClock {
    fn suspend(&self, time: Duration) {
        *self.0.lock().expect("lock") += time;
    }
}

impl Clock for SuspendedClock {
    fn now(&self) -> Timestamp {
        Timestamp(1_000)
    }

    fn suspended(&self) -> Duration {
        *self.0.lock().expect("lock")
    }
}

/// A node that owns all shards, with a singleton that reports its context at each step.
struct Machine {
    node: Node,
    view: Arc<View>,
    clock: Arc<SuspendedClock>,
    next_step: Arc<Notify>,
    steps: mpsc::UnboundedReceiver<Singleton>,
}

impl Machine {
    async fn start() -> Self {
        let view = View::leading();
        Self::on(view).await
    }

    async fn on(view: Arc<View>) -> Self {
        let (clock, next_step) = (Arc::new(SuspendedClock::default()), Arc::new(Notify::new()));
        // Earlier suspends are irrelevant.
        clock.suspend(TTL);
        let ((report, steps), woken) = (mpsc::unbounded_channel(), next_step.clone());
        let run = move |singleton: Singleton| {
            let (report, woken) = (report.clone(), woken.clone());
            async move {
                loop {
                    report.send(singleton.clone()).unwrap();
                    tokio::select! {
                        biased;
                        () = singleton.ending() => return Ok(()),
                        () = woken.notified() => {}
                    }
                }
            }
        };
        let builder = view.builder().env(env_with(clock.clone()));
        let node = builder.singleton("worker", run).start().await.unwrap();
        Self { node, view, clock, next_step, steps }
    }

    async fn lock(&self) -> Guard {
        let session = self.node.open_session(SessionOptions::default().ttl(TTL));
        session.lock("a").unwrap().try_acquire(TTL * 2).await.unwrap()
    }

    async fn step(&mut self) -> Option<Singleton> {
        timeout(SOON, self.steps.recv()).await.ok().flatten()
    }

    /// Suspends the machine. Another node is elected meanwhile, which this one does not learn.
    fn suspend_and_depose(&self) {
        self.view.cut();
        self.view.group.elect(Some(&View::new(&self.view.group, 2)), &[&self.view]);
        self.clock.suspend(TTL);
    }

    async fn finish(self) {
        self.view.heal();
        self.node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn long_suspend_loses_locks_and_permits() {
    let machine = Machine::start().await;
    let lock = machine.lock().await;
    let permits = machine.node.semaphore("s", 2).unwrap().try_acquire(1, SOON).await.unwrap();
    {
        let mut lost = pin!(lock.lost());
        assert!(lost.as_mut().now_or_never().is_none() && permits.is_held());
        machine.clock.suspend(TTL);
        assert!(lost.now_or_never().is_some(), "work in the same `select!` would go on");
    }
    assert!(!lock.is_held() && !permits.is_held());
    drop(permits);
    let token = lock.token();
    assert!(matches!(lock.release().await, Err(CoordinationError::Lost { .. })));
    assert!(machine.lock().await.token() > token);
    machine.finish().await;
}

#[tokio::test(start_paused = true)]
async fn idle_holder_learns_of_loss_soon_after_resume() {
    let machine = Machine::start().await;
    let lock = machine.lock().await;
    let holder = tokio::spawn(async move { lock.lost().await });
    sleep(SOON).await;
    machine.clock.suspend(TTL);
    timeout(SOON, holder).await.expect("the holder was not woken").unwrap();
    machine.finish().await;
}

#[tokio::test(start_paused = true)]
async fn short_suspend_shortens_lease_until_it_is_renewed() {
    let machine = Machine::start().await;
    let lock = machine.lock().await;
    let before = lock.left().unwrap();
    machine.clock.suspend(TTL * 4 / 5);
    assert_eq!(lock.left(), Some(before - TTL * 4 / 5));
    sleep(SOON).await;
    assert!(lock.left() > Some(TTL / 2), "the overdue renewal was not sent");
    lock.release().await.unwrap();
    machine.finish().await;
}

#[tokio::test(start_paused = true)]
async fn resumed_singleton_takes_no_further_step() {
    let mut machine = Machine::start().await;
    machine.step().await.unwrap();
    machine.suspend_and_depose();
    machine.next_step.notify_one();
    assert!(machine.step().await.is_none());
    machine.finish().await;
}

#[tokio::test(start_paused = true)]
async fn singleton_restarts_with_new_token_if_node_still_leads() {
    let mut machine = Machine::start().await;
    let first = machine.step().await.unwrap();
    assert!(first.is_current());
    machine.clock.suspend(TTL);
    assert!(!first.is_current());
    let second = machine.step().await.unwrap();
    assert!(second.is_current() && second.token() > first.token());
    machine.finish().await;
}

#[tokio::test(start_paused = true)]
async fn resumed_node_is_not_the_leader() {
    let machine = Machine::start().await;
    assert!(machine.node.leader().is_leader());
    machine.suspend_and_depose();
    assert!(!machine.node.leader().is_leader());
    machine.finish().await;
}

#[tokio::test(start_paused = true)]
async fn resumed_leader_work_takes_no_further_step() {
    let machine = Machine::start().await;
    let work = |_| async {
        machine.suspend_and_depose();
        tokio::task::yield_now().await;
    };
    assert_err!(machine.node.leader().run_if_leader(work).await, LeaderError::LeadershipLost);
    machine.finish().await;
}

#[tokio::test(start_paused = true)]
async fn standalone_node_keeps_its_singleton() {
    let view = View::new(&Group::new(), 1);
    view.own_permanently();
    let mut machine = Machine::on(view).await;
    let first = machine.step().await.unwrap();
    machine.clock.suspend(TTL);
    machine.next_step.notify_one();
    assert_eq!(machine.step().await.unwrap().token(), first.token());
    assert!(first.is_current() && machine.node.leader().is_leader());
    machine.finish().await;
}
