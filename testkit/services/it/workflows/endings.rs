//! Compensation after a cancellation or at the step limit, quarantine and retention.

use super::*;

fn refund_after_a_sleep(flow: &Flow) {
    flow.on_rollback(|flow| {
        let flow = flow.clone();
        async move {
            flow.sleep(secs(5)).await?;
            flow.call(Work(11)).await
        }
    });
}

/// A cancellation does not fail the sleeps of compensations.
#[test]
fn compensation_sleeps_after_a_cancellation() {
    deploy(async |flow, _| {
        refund_after_a_sleep(&flow);
        let slept = flow.sleep(DAY).await;
        flow.rollback().await?;
        slept.map(|()| vec![])
    });
    in_both_modes(async |mut host| {
        host.send(Start(Job(0))).await;
        host.send(Cancel).await;
        host.crash_for(secs(3)).await;
        assert!(host.calls.inputs().is_empty());
        assert_eq!(host.output().await, Err(StepError::Cancelled));
        assert_eq!(host.calls.inputs(), [11]);
    });
}

#[test]
fn run_at_the_step_limit_can_be_cancelled_and_compensated() {
    deploy(async |flow, _| {
        refund_after_a_sleep(&flow);
        for _ in 0..5 {
            // Patches are the cheapest steps.
            assert!((0..999).all(|_| flow.patched("step")));
            flow.sleep(millis(1)).await?;
        }
        assert!(flow.is_history_long());
        let result = async { flow.call(Work(flow.signal::<Note>().await?.0)).await }.await;
        flow.rollback().await?;
        Ok(vec![result?])
    });
    for error in [StepError::Cancelled, StepError::LimitReached] {
        on_host(async |mut host| {
            host.send(Start(Job(0))).await;
            match error {
                StepError::Cancelled => host.send(Cancel).await,
                _ => host.send(Signal(Note(7))).await,
            }
            host.crash().await;
            assert_eq!((host.output().await, host.calls.inputs()), (Err(error), vec![11]));
        });
    }
}

#[test]
fn timeout_at_the_step_limit_does_not_hide_an_executed_call() {
    deploy(async |flow, _| {
        for patches in [999, 999, 999, 999, 998] {
            assert!((0..patches).all(|_| flow.patched("step")));
            flow.sleep(millis(1)).await?;
        }
        let last = flow.timeout(DAY, flow.call(Work(7))).await??;
        let refused = flow.timeout(DAY, flow.call(Work(8))).await;
        assert_eq!(refused, Ok(Err(StepError::LimitReached)));
        Ok(vec![last])
    });
    on_host(async |host| {
        host.send(Start(Job(0))).await;
        assert_eq!((host.output().await, host.calls.inputs()), (Ok(vec![7]), vec![7]));
    });
}

#[test]
fn rollback_that_was_dropped_is_continued_by_the_next() {
    deploy(async |flow, _| {
        flow.on_rollback(|flow| flow.call(Work(12)));
        refund_after_a_sleep(&flow);
        assert_eq!(flow.timeout(secs(2), flow.rollback()).await, Err(StepError::TimedOut));
        flow.signal::<Note>().await?;
        flow.rollback().await.map(|()| vec![])
    });
    in_both_modes(async |mut host| {
        host.send(Start(Job(0))).await;
        sleep(secs(8)).await;
        host.crash().await;
        host.send(Signal(Note(1))).await;
        assert_eq!((host.output().await, host.calls.inputs()), (Ok(vec![]), vec![11, 12]));
    });
}

#[test]
fn result_fails_if_the_run_becomes_or_is_quarantined() {
    deploy(async |flow, _| Ok(vec![1 / flow.signal::<Note>().await?.0]));
    on_host(async |mut host| {
        host.send(Start(Job(0))).await;
        let fail = async {
            sleep(secs(1)).await;
            host.send(Signal(Note(0))).await;
        };
        let (reason, ()) = join(host.quarantine(), fail).await;
        assert_mentions(&reason, &["divide by zero"]);
        assert_eq!(host.quarantine().await, reason);
        host.crash().await;
        assert_eq!(host.quarantine().await, reason);
    });
}

#[test]
fn run_is_deleted_after_its_retention_period() {
    deploy(async |_, input| Ok(vec![input]));
    on_host(async |mut host| {
        host.send(Start(Job(1))).await;
        host.sim.advance_wall_clock(DAY - secs(10));
        host.crash_for(secs(5)).await;
        assert_eq!(host.output().await, Ok(vec![1]));
        sleep(secs(10)).await;
        let deleted = host.run("1").result().await;
        assert!(matches!(deleted, Err(WorkflowError::Deleted)), "{deleted:?}");
        host.send(Start(Job(2))).await;
        assert_eq!(host.output().await, Ok(vec![2]));
    });
}
