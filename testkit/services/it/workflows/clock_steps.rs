//! Work that waits for no wall-clock time continues when that clock steps back.

use super::*;

const HOUR_MS: i64 = 3_600_000;

async fn failures(host: &Host) -> Vec<u32> {
    let calls = host.run("1").pending_work().await.unwrap().calls;
    calls.iter().map(|call| call.failures).collect()
}

#[test]
fn calls_are_retried_and_keep_their_backoff() {
    deploy(async |flow, calls| try_join_all((0..calls).map(|_| flow.call(Work(0)))).await);
    for crashes in [false, true] {
        on_host(async |mut host| {
            host.send(Start(Job(3))).await;
            assert_eq!(failures(&host).await, [1; 3]);
            host.sim.set_skew_ms(-HOUR_MS);
            if crashes {
                host.crash().await;
            }
            sleep(secs(30)).await;
            // The delays are at least 1, 2, 4, 8 and 16 s, and at most twice that.
            let failures = failures(&host).await;
            assert!(failures.iter().all(|it| (5..=6).contains(it)), "{failures:?}");
        });
    }
}

#[test]
fn chain_of_continuations_does_not_pause() {
    deploy(async |flow, turn| match turn {
        100 => Ok(vec![turn]),
        _ => flow.continue_as_new(Job(turn + 1)).await,
    });
    on_host(async |host| {
        assert!(host.run("1").ask(Start(Job(0))).await.unwrap());
        sleep(millis(5)).await;
        assert_eq!(host.run("1").ask(Status::default()).await.unwrap(), WorkflowStatus::Running);
        host.sim.set_skew_ms(-HOUR_MS);
        assert_eq!(host.output().await, Ok(vec![100]));
    });
}
