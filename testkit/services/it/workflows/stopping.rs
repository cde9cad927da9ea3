//! What a cancellation, an end, a termination and a removal do to children and calls.

use duractor::{activity::ActivityFailure, inspect::Cursor};

use super::*;

/// The part of a test's code that children run: `Job(1)` waits, and returns if it is cancelled.
async fn wait(flow: Flow) -> Output {
    flow.sleep(DAY).await.map(|()| vec![])
}

impl Host {
    pub(super) async fn status(&self, key: &str) -> WorkflowStatus<Output> {
        sleep(secs(3)).await;
        self.run(key).status().await.unwrap()
    }

    pub(super) async fn change(&self, key: &str, change: WorkflowChange) -> bool {
        self.node.inspect().change_workflow(self.run(key).id(), change, "a test").await.unwrap()
    }

    pub(super) async fn pending_calls(&self) -> usize {
        sleep(secs(3)).await;
        self.node.inspect().calls(Cursor::default(), 100).await.items.len()
    }
}

const CANCELLED: WorkflowStatus<Output> = WorkflowStatus::Finished(Err(StepError::Cancelled));

#[test]
fn cancellation_reaches_later_children_and_those_of_earlier_histories() {
    deploy(async |flow, input| match input {
        0 => {
            drop(flow.child("earlier", Job(1)));
            flow.shield(async { drop(flow.child("earlier shielded", Job(1))) }).await;
            flow.continue_as_new(Job(2)).await
        }
        2 => {
            flow.cancelled().await;
            let mut held = flow.child("held", Job(1));
            _ = flow.shield(flow.timeout(secs(9), &mut held)).await;
            flow.child("later", Job(1)).await?.or(held.await?)
        }
        _ => wait(flow).await,
    });
    in_both_modes(async |mut host| {
        host.send(Start(Job(0))).await;
        host.crash().await;
        host.send(Cancel).await;
        assert_eq!(host.status("earlier").await, CANCELLED);
        assert_eq!(host.status("held").await, WorkflowStatus::Running);
        sleep(secs(3)).await;
        assert_eq!(host.status("later").await, CANCELLED);
        assert_eq!(host.status("earlier shielded").await, WorkflowStatus::Running);
        // This child has left its shield since.
        host.send(Cancel).await;
        assert_eq!(host.output().await, Err(StepError::Cancelled));
        assert_eq!(host.status("earlier shielded").await, CANCELLED, "its parent has ended");
    });
}

#[test]
fn termination_of_a_quarantined_run_reaches_its_descendants() {
    let family = async |flow: Flow, input| match input {
        0 => join(flow.child("child", Job(2)), flow.signal::<Note>()).await.0?,
        2 => join(flow.child("grandchild", Job(1)), flow.call(Work(0))).await.0?,
        _ => wait(flow).await,
    };
    on_host(async |mut host| {
        deploy(family);
        host.send(Start(Job(0))).await;
        deploy(
            async move |flow, input| {
                if input == 0 { wait(flow).await } else { family(flow, input).await }
            },
        );
        host.crash().await;
        host.quarantine().await;
        assert!(host.change("1", WorkflowChange::Terminate).await);
        let terminated = WorkflowStatus::Terminated("its tree was terminated".into());
        assert_eq!((host.status("grandchild").await, host.pending_calls().await), (terminated, 0));
    });
}

#[test]
fn termination_reaches_every_descendant_that_is_not_abandoned() {
    deploy(async |flow, depth| {
        if depth < 2 {
            let abandoning = flow.with_close_policy(ClosePolicy::Abandon);
            drop(abandoning.child(&format!("{} abandoned", flow.key()), Job(2)));
            _ = flow.shield(flow.child(&format!("{}.", flow.key()), Job(depth + 1))).await;
        }
        wait(flow).await
    });
    in_both_modes(async |host| {
        host.send(Start(Job(0))).await;
        assert!(host.change("1", WorkflowChange::Terminate).await);
        for key in ["1.", "1.."] {
            assert!(matches!(host.status(key).await, WorkflowStatus::Terminated(_)), "{key}");
        }
        for key in ["1 abandoned", "1. abandoned"] {
            assert_eq!(host.status(key).await, WorkflowStatus::Running, "{key}");
        }
    });
}

#[test]
fn call_with_a_policy_ends_with_a_cancellation_and_with_its_run() {
    deploy(async |flow, input| {
        let call = flow.with_close_policy(ClosePolicy::Cancel).call(Work(0));
        drop(flow.with_close_policy(ClosePolicy::Abandon).call(Work(0)));
        Ok(vec![flow.timeout(secs(input), call).await??])
    });
    in_both_modes(async |host| {
        host.send(Start(Job(60))).await;
        host.send(Cancel).await;
        assert_eq!(host.output().await, Err(StepError::Activity(ActivityFailure::Cancelled)));
        host.run("2").start(Job(2)).await.unwrap();
        assert_eq!(output_of(&host.run("2")).await, Err(StepError::TimedOut));
        assert_eq!(host.pending_calls().await, 2, "only the abandoned calls remain");
    });
}

#[test]
fn parent_learns_that_its_child_was_deleted_or_erased() {
    for (is_erased, is_quarantined) in [(false, false), (true, false), (false, true), (true, true)]
    {
        deploy(async |flow, input| match input {
            0 => flow.child("child", Job(1)).await?,
            _ => Ok(vec![1 / flow.signal::<Note>().await?.0]),
        });
        on_host(async |host| {
            host.send(Start(Job(0))).await;
            let child = host.run("child");
            if is_quarantined {
                child.signal(Note(0)).await.unwrap();
                sleep(secs(3)).await;
            }
            let reason = match is_erased {
                true => child.erase().await.map(|_| "it was erased").unwrap(),
                false => child.delete().await.map(|_| "it was deleted").unwrap(),
            };
            assert_eq!(host.output().await, Err(StepError::ChildTerminated(reason.into())));
        });
    }
}

#[test]
fn simulation_passes_although_a_run_that_it_addressed_is_erased() {
    let sim = Sim::new(|node, _: &World| {
        deploy(async |flow, _| wait(flow).await);
        app(node, &Calls::default())
    });
    passes(sim.nodes(3).shards(1), 1, async |world: World| {
        assert!(world.entity::<Run<Job>>("1").start(Job(0)).await.unwrap());
        world.node(1).unwrap().entity::<Run<Job>>("1").unwrap().erase().await.unwrap();
    });
}

#[test]
fn loop_that_ignores_its_cancellation_is_slowed_and_reported() {
    deploy(async |flow, mode| {
        loop {
            match mode {
                0 | 1 => _ = flow.sleep(DAY).await,
                2 => _ = flow.child(&flow.now().0.to_string(), Job(9)).await,
                3 => _ = flow.with_close_policy(ClosePolicy::Cancel).call(Work(0)).await,
                _ => return wait(flow).await,
            }
            flow.call(charge(1)).await?;
            if mode > 0 {
                return flow.continue_as_new(Job(mode)).await;
            }
        }
    });
    for mode in 0..4 {
        on_host(async |mut host| {
            host.send(Start(Job(mode))).await;
            host.send(Cancel).await;
            sleep(secs(10)).await;
            host.crash().await;
            sleep(secs(10)).await;
            let calls = host.calls.inputs().into_iter().filter(|it| *it == 1).count();
            assert!((110..125).contains(&calls), "{calls}");
            let mut all = host.node.metrics().into_iter();
            let slowed = all
                .find(|it| it.name == "duractor_workflows_slowed_total" && it.labels[0].1 == "job")
                .unwrap();
            assert!(
                matches!(slowed.value, duractor::monitoring::Value::Counter(8..=11)),
                "{slowed:?}"
            );
        });
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn end_stops_more_work_than_fits_in_a_batch() {
        deploy(async |flow, input| {
            if input == 1 {
                return wait(flow).await;
            }
            let flow = flow.with_close_policy(ClosePolicy::Terminate);
            (0..600).for_each(|child| drop(flow.child(&format!("child {child}"), Job(1))));
            (0..4_300).for_each(|_| drop(flow.call(Work(0))));
            Ok(vec![flow.signal::<Note>().await?.0])
        });
        for (is_terminated, cause) in
            [(false, "its parent ended"), (true, "its tree was terminated")]
        {
            on_host(async |mut host| {
                host.send(Start(Job(0))).await;
                sleep(secs(1)).await;
                match is_terminated {
                    true => assert!(host.change("1", WorkflowChange::Terminate).await),
                    false => assert!(host.run("1").signal(Note(1)).await.unwrap()),
                }
                host.crash().await;
                sleep(secs(20)).await;
                let terminated = WorkflowStatus::Terminated(cause.into());
                assert_eq!(
                    (host.status("child 599").await, host.pending_calls().await),
                    (terminated, 0)
                );
            });
        }
    }
}
