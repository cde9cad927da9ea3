//! Work that a run has given up does not begin, and work that it still wants does.

use duractor::activity::ActivityFailure;

use super::*;

const CALL_CANCELLED: StepError = StepError::Activity(ActivityFailure::Cancelled);

/// Ends a child, `Job(1)`, with a call that fails until it is cancelled.
async fn fail(flow: Flow) -> Output {
    Ok(vec![flow.call(Work(0)).await?])
}

#[test]
fn timeout_cancels_the_calls_and_children_that_it_drops() {
    deploy(async |flow, input| {
        if input == 1 {
            return fail(flow).await;
        }
        let steps = async {
            let _not_awaited = flow.call(Work(0));
            join(flow.shield(flow.call(Work(0))), flow.child("child", Job(1))).await
        };
        assert!(flow.timeout(secs(60), steps).await.is_err());
        // A step that something else drops afterwards continues.
        drop(flow.call(Work(0)));
        Ok(vec![flow.signal::<Note>().await?.0])
    });
    in_both_modes(async |mut host| {
        host.send(Start(Job(0))).await;
        assert_eq!(host.pending_calls().await, 3);
        host.crash().await;
        sleep(secs(60)).await;
        assert_eq!(host.pending_calls().await, 1);
        assert_eq!(host.status("child").await, WorkflowStatus::Finished(Err(CALL_CANCELLED)));
        host.crash().await;
        host.send(Signal(Note(7))).await;
        assert_eq!((host.output().await, host.pending_calls().await), (Ok(vec![7]), 0));
    });
}

#[test]
fn call_whose_deadline_passes_during_an_outage_gets_no_attempt_afterwards() {
    deploy(async |flow, _| Ok(vec![flow.timeout(secs(2), flow.call(Work(9_000))).await??]));
    in_both_modes(async |mut host| {
        host.send(Start(Job(0))).await;
        host.calls.0.lock().unwrap().clear();
        host.crash_for(secs(10)).await;
        assert_eq!(host.output().await, Err(StepError::TimedOut));
        assert_eq!((host.pending_calls().await, host.calls.inputs()), (0, vec![]));
    });
}

#[test]
fn end_of_a_run_cancels_the_work_of_all_its_histories_unless_it_is_abandoned() {
    deploy(async |flow, input| match input {
        0 => {
            drop((flow.call(Work(0)), flow.child("child", Job(1))));
            flow.continue_as_new(Job(2)).await
        }
        1 => fail(flow).await,
        _ => {
            flow.signal::<Note>().await?;
            drop(flow.call(charge(1)));
            drop(flow.with_close_policy(ClosePolicy::Abandon).call(charge(2)));
            Ok(vec![])
        }
    });
    in_both_modes(async |mut host| {
        host.send(Start(Job(0))).await;
        assert_eq!(host.pending_calls().await, 2, "a continuation is not an end");
        host.crash().await;
        host.send(Signal(Note(0))).await;
        assert_eq!((host.pending_calls().await, host.calls.inputs()), (0, vec![0, 0, 2]));
    });
}

#[test]
fn cancellation_stops_calls_until_the_function_has_seen_it() {
    deploy(async |flow, input| {
        if input < 2 {
            // This attempt succeeds although it is cancelled, so the function learns nothing.
            assert_eq!(flow.call(Work(1_000)).await, Ok(1_000));
        }
        if input == 0 {
            return flow.continue_as_new(Job(2)).await;
        }
        if input < 3 {
            assert_eq!(flow.call(charge(1)).await, Err(CALL_CANCELLED));
        }
        if input == 2 {
            return flow.continue_as_new(Job(3)).await;
        }
        Ok(vec![flow.call(Work(3_000)).await?])
    });
    for input in [0, 1] {
        in_both_modes(async |mut host| {
            host.send(Start(Job(input))).await;
            host.send(Cancel).await;
            sleep(secs(2)).await;
            // The cleanup needs another attempt, which a repeated cancellation does not prevent.
            host.send(Cancel).await;
            host.crash().await;
            assert_eq!(host.output().await, Ok(vec![3_000]));
            assert_eq!(host.calls.inputs(), [1_000, 3_000]);
        });
    }
}

#[test]
fn cancellation_stops_the_retries_of_a_call_but_not_those_of_a_compensation() {
    deploy(async |flow, _| {
        flow.on_rollback(|flow| flow.call(Work(3_000)));
        let failed = fail(flow.clone()).await;
        flow.rollback().await.and(failed)
    });
    in_both_modes(async |mut host| {
        host.send(Start(Job(0))).await;
        host.send(Cancel).await;
        host.crash().await;
        assert_eq!(
            (host.output().await, host.calls.inputs()),
            (Err(CALL_CANCELLED), vec![0, 3_000])
        );
    });
}

/// Release 0.1.1 has recorded each step without a policy as an abandoned one.
#[test]
fn steps_that_began_as_abandoned_are_stopped_only_by_a_termination() {
    let release = |is_old: bool| {
        deploy(async move |flow, input| {
            if input == 1 {
                return flow.sleep(DAY).await.map(|()| vec![]);
            }
            let flow = if is_old { flow.with_close_policy(ClosePolicy::Abandon) } else { flow };
            let steps = join(flow.call(Work(0)), flow.child("child", Job(1)));
            assert!(flow.timeout(secs(2), steps).await.is_err());
            Ok(vec![flow.signal::<Note>().await?.0])
        });
    };
    for is_terminated in [false, true] {
        in_both_modes(async |mut host| {
            release(true);
            host.send(Start(Job(0))).await;
            release(false);
            host.crash().await;
            assert_eq!(host.pending_calls().await, 1);
            match is_terminated {
                true => assert!(host.change("1", WorkflowChange::Terminate).await),
                false => host.send(Signal(Note(0))).await,
            }
            assert_eq!(host.pending_calls().await, usize::from(!is_terminated));
            assert_eq!(host.status("child").await == WorkflowStatus::Running, !is_terminated);
        });
    }
}
