//! Endless and nested processes: continuations, children, schedules and progress.

use super::*;

#[test]
fn continuation_loses_no_signal_and_keeps_the_history_short() {
    deploy(async |flow, total| {
        flow.set_progress::<Job>(&total);
        let Ok(Note(note)) = flow.signal().await else { return Ok(vec![total]) };
        flow.shield(flow.call(Work(note))).await?;
        flow.continue_as_new(Job(total + note)).await
    });
    in_both_modes(async |mut host| {
        host.send(Start(Job(0))).await;
        // The signals arrive faster than they are billed, and the cancellation follows them.
        for note in 1..=30 {
            assert!(host.run("1").ask(Signal(Note(note))).await.unwrap());
            sleep(millis(5)).await;
        }
        host.send(Cancel).await;
        host.crash().await;
        assert_eq!(host.output().await, Ok(vec![465]));
        assert_eq!(host.calls.inputs(), Vec::from_iter(1..=30));
        assert_eq!(host.run("1").progress().await.unwrap(), Some(465));
        sleep(secs(5)).await;
        let head = host.node.journal().head(host.run("1").id()).await.unwrap();
        assert!(head.last_seq.0 - head.deleted_to.0 < 30, "{head:?}");
    });
}

#[test]
fn schedule_does_not_drift_and_takes_the_signals_that_have_arrived() {
    deploy(async |flow, _| {
        let (start, mut bills) = (flow.now(), Vec::new());
        for period in 1..=3 {
            flow.sleep_until(start.plus(secs(10 * period))).await?;
            let notes = std::iter::from_fn(|| flow.try_signal::<Note>());
            bills.extend([flow.now().since(start).as_secs(), notes.map(|it| it.0).sum()]);
            flow.set_progress::<Job>(&period);
            flow.call(Work(3_000)).await?;
        }
        Ok(bills)
    });
    in_both_modes(async |mut host| {
        host.send(Start(Job(0))).await;
        host.send(Signal(Note(1))).await;
        host.send(Signal(Note(2))).await;
        assert_eq!(host.run("1").progress().await.unwrap(), None);
        sleep(secs(15)).await;
        host.crash().await;
        assert_eq!(host.run("1").progress().await.unwrap(), Some(1));
        host.send(Signal(Note(4))).await;
        assert_eq!(host.output().await, Ok(vec![10, 3, 20, 4, 30, 0]));
        host.crash().await;
        assert_eq!(host.run("1").progress().await.unwrap(), Some(3));
    });
}

/// Deploys a parent, `Job(0)`, whose child continues as new twice and then returns a signal.
fn deploy_family() {
    deploy(async |flow, input| match input {
        0 => flow.child("child", Job(1)).await?,
        1 | 2 => flow.continue_as_new(Job(input + 1)).await,
        _ => Ok(vec![flow.signal::<Note>().await.map_or(0, |note| note.0)]),
    });
}

#[test]
fn child_that_continues_returns_its_output_within_its_tenant() {
    deploy_family();
    in_both_modes(async |mut host| {
        let run = |host: &Host, key| {
            host.node.tenant(Tenant::new("acme").unwrap()).entity::<Run<Job>>(key).unwrap()
        };
        run(&host, "1").ask(Start(Job(0))).await.unwrap();
        sleep(secs(1)).await;
        host.crash().await;
        run(&host, "child").ask(Signal(Note(7))).await.unwrap();
        assert_eq!(output_of(&run(&host, "1")).await, Ok(vec![7]));
        let outside = host.run("child").ask(Status::default()).await.unwrap();
        assert_eq!(outside, WorkflowStatus::NotStarted);
    });
}

#[test]
fn cancellation_reaches_the_children_outside_a_shield() {
    deploy(async |flow, input| {
        if input > 0 {
            return Ok(vec![flow.sleep(secs(5)).await.map_or(0, |()| input)]);
        }
        let first = flow.child("a", Job(1)).cancel().await??;
        let (plain, shielded) = (flow.child("b", Job(2)), flow.shield(flow.child("c", Job(3))));
        let (plain, shielded) = join(plain, shielded).await;
        Ok([first, plain??, shielded??].concat())
    });
    in_both_modes(async |mut host| {
        host.send(Start(Job(0))).await;
        host.send(Cancel).await;
        host.crash().await;
        assert_eq!(host.output().await, Ok(vec![0, 0, 3]));
    });
}

#[test]
fn run_with_the_key_of_a_child_is_neither_adopted_nor_cancelled() {
    deploy(async |flow, input| match input {
        0 => flow.child("child", Job(1)).cancel().await?,
        _ => Ok(vec![flow.signal::<Note>().await?.0]),
    });
    in_both_modes(async |host| {
        host.run("child").ask(Start(Job(1))).await.unwrap();
        host.send(Start(Job(0))).await;
        assert_eq!(host.output().await, Err(StepError::AlreadyStarted));
        host.run("child").ask(Signal(Note(7))).await.unwrap();
        assert_eq!(output_of(&host.run("child")).await, Ok(vec![7]));
    });
}

#[test]
fn parent_learns_that_its_child_was_terminated() {
    deploy_family();
    in_both_modes(async |host| {
        host.send(Start(Job(0))).await;
        let (inspector, child) = (host.node.inspect(), host.run("child"));
        inspector.change_workflow(child.id(), WorkflowChange::Terminate, "a test").await.unwrap();
        assert_eq!(host.output().await, Err(StepError::ChildTerminated("a test".into())));
    });
}

#[test]
fn cancellation_reaches_a_child_whose_step_was_dropped_outside_a_shield() {
    deploy(async |flow, input| {
        if input > 0 {
            return flow.sleep(secs(5)).await.map(|()| vec![input]);
        }
        let flow = flow.with_close_policy(ClosePolicy::Abandon);
        assert!(flow.timeout(secs(1), flow.child("a", Job(1))).await.is_err());
        flow.shield(async { drop(flow.child("b", Job(2))) }).await;
        flow.sleep(DAY).await.map(|()| vec![])
    });
    in_both_modes(async |mut host| {
        host.send(Start(Job(0))).await;
        sleep(secs(1)).await;
        host.crash().await;
        host.send(Cancel).await;
        assert_eq!(output_of(&host.run("a")).await, Err(StepError::Cancelled));
        assert_eq!(output_of(&host.run("b")).await, Ok(vec![2]));
    });
}

#[test]
fn parent_of_an_erased_child_ends_when_it_is_cancelled() {
    deploy_family();
    in_both_modes(async |host| {
        let run = |key| host.node.tenant(Tenant::new("acme").unwrap()).entity::<Run<Job>>(key);
        let (parent, child) = (run("1").unwrap(), run("child").unwrap());
        parent.ask(Start(Job(0))).await.unwrap();
        sleep(secs(1)).await;
        child.erase().await.unwrap();
        parent.ask(Cancel).await.unwrap();
        let erased = StepError::ChildTerminated("it was erased".into());
        assert_eq!(output_of(&parent).await, Err(erased));
    });
}
