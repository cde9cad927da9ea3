//! Tests of erasure on replicas that purge at different times.

use super::*;
use crate::{
    erasure::{Erasure, is_erased, record},
    journal::Head,
    log::read::digest::first_range,
};

fn write(key: &str, epoch: Term, expected: u64) -> AppendBatch {
    let entity = EntityId::new("order", key).expect("valid");
    let payload = if key == "secret-key" { "secret-data" } else { "x" };
    AppendBatch { entity, ..batch(epoch, expected, payload) }
}

/// Returns the names of the files that contain the erased entity's key or data.
fn traces(disk: &CrashDisk) -> Vec<String> {
    let has_trace = |name: &String| {
        disk.read(&log_config().dir.join(name)).windows(7).any(|bytes| bytes == b"secret-")
    };
    disk.names().into_iter().filter(has_trace).collect()
}

#[tokio::test(start_paused = true)]
async fn replicas_agree_whenever_each_of_them_purges() {
    let cluster = Cluster::of_three().await;
    let owner = cluster.owner().await;
    let epoch = claimed(&owner, SHARD).await;
    let secret = write("secret-key", epoch, 0).entity;
    let purge = async |n: usize| {
        cluster.nodes[n].barrier(SHARD).await.expect("caught up");
        cluster.nodes[n].purger().expect("a purger").purge(Vec::new()).await.expect("purged")
    };
    // The first node gets two sealed files, of which only the second has the entity.
    for key in ["1", "secret-key"] {
        owner.append(write(key, epoch, 0)).await.expect("appended");
        assert_eq!(purge(0).await, 0);
    }
    owner.append(write("secret-key", epoch, 1)).await.expect("appended");
    for _ in 0..2 {
        record(&*owner, Erasure::of(&secret, 1), epoch, Timestamp(0)).await.expect("recorded");
    }
    assert_eq!(purge(0).await, 1, "only the file with the entity is rewritten");
    assert_eq!(traces(&cluster.disks[0]), [""; 0]);
    assert!(!traces(&cluster.disks[1]).is_empty());

    // A purged replica must not accept the first, nor the others the second.
    for expected in [0, 2] {
        let both = vec![write("1", epoch, 1), write("secret-key", epoch, expected)];
        let rejected = owner.append_all(both).await;
        assert!(matches!(rejected, Err(JournalError::WrongExpectedSeq { actual: Seq::MAX, .. })));
    }
    let index = owner.barrier(SHARD).await.expect("a leader").index();
    let mut digests = Vec::new();
    for node in &cluster.nodes {
        node.barrier(SHARD).await.expect("caught up");
        assert!(is_erased(&**node, &secret).await.expect("readable"));
        assert_eq!(node.replay(&secret, ReplayRange::ALL).count().await, 0);
        let first = node.head(&write("1", epoch, 0).entity).await.expect("readable");
        assert_eq!(first, Head { last_seq: Seq(1), deleted_to: Seq(0) });
        assert!(!node.entities(SHARD, None, 10).await.expect("listed").contains(&secret));
        let mut tail = node.tail(SHARD, crate::Position::ZERO);
        while let Some(Ok(records)) = tail.next().await {
            assert!(records.iter().all(|record| record.entity != secret));
            if let Some(erasure) = records.iter().find(|it| Erasure::recorded_by(it, 1).is_some()) {
                assert_eq!((erasure.seq, records.last()), (Seq(1), Some(erasure)), "recorded once");
                break;
            }
        }
        let log = node.replica(SHARD).expect("a replica").log.clone();
        digests.push(log.digest(index, first_range()).await.expect("a digest").0);
    }
    assert!(digests.iter().all(|digest| *digest == digests[0]), "{digests:?}");

    // The rejected writes have put the key into a segment again.
    for (n, disk) in cluster.disks.iter().enumerate() {
        purge(n).await;
        assert_eq!(traces(disk), [""; 0]);
    }
    cluster.end().await;
}
