//! Tests of the leader's lease on a machine that is suspended.

use super::*;
use crate::env::Clock;

/// A clock of a machine that the test suspends. Tokio's clock does not advance meanwhile.
#[derive(Default)]
struct SuspendedClock(Mutex<Duration>);

impl SuspendedClock {
    fn suspend(&self, time: Duration) {
        *self.0.lock() += time;
    }
}

impl Clock for SuspendedClock {
    fn now(&self) -> Timestamp {
        Timestamp(1_000)
    }

    fn suspended(&self) -> Duration {
        *self.0.lock()
    }
}

/// A suspend ends the leader's lease, although the monotonic clock stops during it.
#[tokio::test(start_paused = true)]
async fn suspended_leader_needs_a_quorum_to_read() {
    let clock = Arc::new(SuspendedClock::default());
    let mut cluster = Cluster::default();
    for n in 1..=3 {
        let env = Env { clock: clock.clone(), ..env(&CrashDisk::default(), u64::from(n)) };
        cluster.nodes.push(open(&cluster.net, n, log_config(), env).await);
    }
    cluster.initialize(3).await;
    let (owner, epoch) = cluster.claim().await;
    owner.barrier(SHARD).await.expect("leads");
    assert!(owner.is_confirmed(SHARD, epoch));

    clock.suspend(Duration::from_secs(60));
    assert!(!owner.is_confirmed(SHARD, epoch), "the cached lease survived the suspend");
    tokio::time::advance(Duration::from_millis(1)).await;
    owner.barrier(SHARD).await.expect("a quorum confirms the leader");
    assert!(owner.is_confirmed(SHARD, epoch), "new acknowledgements grant a new lease");

    let leader = owner.group(SHARD).leader.expect("known");
    cluster.net.cut.lock().insert(leader);
    sleep(Duration::from_millis(1)).await;
    owner.barrier(SHARD).await.expect("the lease is still valid");
    clock.suspend(Duration::from_secs(60));
    assert!(owner.barrier(SHARD).await.is_err(), "a read relied on the lease");
    cluster.net.cut.lock().clear();
    cluster.end().await;
}
