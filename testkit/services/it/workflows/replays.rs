//! One history has one outcome, whenever it is replayed and whatever code replays it.

use super::*;

/// Inputs are compared by value, so `cust-21` does not match the step of `cust-12`.
#[test]
fn step_with_the_same_bytes_in_another_order_does_not_match() {
    let in_order = |customers: [u64; 2]| {
        deploy(async move |flow, _| {
            for customer in customers {
                flow.call(charge(customer)).await?;
                flow.signal::<Note>().await?;
            }
            Ok(vec![])
        });
    };
    in_both_modes(async |mut host| {
        in_order([12, 21]);
        host.send(Start(Job(0))).await;
        in_order([21, 12]);
        host.crash().await;
        assert_mentions(&host.quarantine().await, &["a call to Charge with another input"]);
        in_order([12, 21]);
        host.crash().await;
        host.send(Signal(Note(0))).await;
        assert_eq!(host.calls.inputs(), [12, 21]);
    });
}

#[test]
fn maps_sets_and_steps_that_begin_together_may_change_their_order() {
    deploy(async |flow, _| {
        flow.call(Tally((0..9).map(|key| (key, (0..9).collect())).collect())).await?;
        let customers = HashSet::from([12, 21, 13, 31]);
        let steps = customers.into_iter().map(|it| (it, flow.call(charge(it))));
        let receipts = try_join_all(BTreeMap::from_iter(steps).into_values()).await;
        flow.signal::<Note>().await?;
        receipts
    });
    in_both_modes(async |mut host| {
        host.send(Start(Job(0))).await;
        host.crash().await;
        host.send(Signal(Note(0))).await;
        let (receipts, charged) = (host.output().await.unwrap(), host.calls.inputs());
        let customers = Vec::from_iter(receipts.iter().map(|it| charged[*it as usize - 1]));
        assert_eq!((customers, charged.len()), (vec![12, 13, 21, 31], 4));
    });
}

#[test]
fn equal_steps_keep_their_results_when_one_moves_to_the_line_of_the_other() {
    let from_line = |first: usize| {
        deploy(async move |flow, _| {
            let lines: [fn(&Flow) -> Step<u64>; 3] = [
                |flow| flow.call(charge(12)),
                |flow| flow.call(charge(12)),
                |flow| flow.call(charge(12)),
            ];
            let receipts = try_join_all([lines[first](&flow), lines[first + 1](&flow)]).await?;
            flow.call(Work(receipts[0])).await?;
            Ok(vec![flow.signal::<Note>().await?.0])
        });
    };
    in_both_modes(async |mut host| {
        from_line(0);
        host.send(Start(Job(0))).await;
        from_line(1);
        host.crash().await;
        host.send(Signal(Note(7))).await;
        assert_eq!((host.output().await, host.calls.inputs().len()), (Ok(vec![7]), 3));
    });
}

/// `patched` is true only at an event that no code has handled before, and only if the run has not
/// had another answer for that name.
#[test]
fn patch_applies_only_from_the_next_event_on_and_has_one_answer() {
    let release = |is_patched: bool| {
        deploy(async move |flow, _| {
            let price = |patch| if is_patched && flow.patched(patch) { 60 } else { 30 };
            let mut owed = vec![price("first")];
            for patch in ["second", "third", "first", "third"] {
                flow.signal::<Note>().await?;
                owed.push(price(patch));
            }
            Ok(owed)
        });
    };
    in_both_modes(async |mut host| {
        release(false);
        host.send(Start(Job(0))).await;
        host.send(Signal(Note(0))).await;
        release(true);
        for _ in 0..3 {
            host.crash().await;
            host.send(Signal(Note(0))).await;
        }
        assert_eq!(host.output().await, Ok(vec![30, 30, 60, 30, 60]));
    });
}

#[test]
fn patch_applies_to_the_event_at_which_the_old_code_failed() {
    in_both_modes(async |mut host| {
        deploy(async |flow, _| Ok(vec![1 / flow.signal::<Note>().await?.0]));
        host.send(Start(Job(0))).await;
        host.send(Signal(Note(0))).await;
        assert_mentions(&host.quarantine().await, &["divide by zero"]);
        deploy(async |flow, _| {
            let before = flow.patched("early");
            flow.signal::<Note>().await?;
            let after = flow.patched("fix");
            flow.signal::<Memo>().await?;
            Ok(vec![before.into(), after.into()])
        });
        host.crash().await;
        host.send(Signal(Note(1))).await;
        host.crash().await;
        host.send(Signal(Memo(String::new()))).await;
        assert_eq!(host.output().await, Ok(vec![0, 1]));
    });
}

/// A cancellation completes futures in a fixed order, although `select!` creates them in a random
/// one.
#[test]
fn select_over_async_blocks_takes_the_same_branch_on_cancel() {
    deploy(async |flow, _| {
        let mut branches = Vec::new();
        for _ in 0..8 {
            branches.push(tokio::select! {
                _ = async { flow.sleep(DAY).await } => 1,
                _ = async { flow.signal::<Note>().await } => 2,
            });
            branches.push(tokio::select! {
                _ = async { flow.sleep(2 * DAY).await } => 3,
                _ = async { flow.sleep(DAY).await } => 4,
            });
            flow.call(Work(branches.iter().sum())).await?;
        }
        Ok(branches)
    });
    in_both_modes(async |mut host| {
        host.send(Start(Job(0))).await;
        host.send(Cancel).await;
        host.crash().await;
        assert_eq!(host.output().await, Ok([2, 4].repeat(8)));
    });
}

/// A deadline that passes while the node is stopped wins over a later signal.
#[test]
fn deadline_precedes_a_late_signal() {
    deploy(async |flow, _| Ok(vec![flow.signal_within::<Note>(secs(2)).await?.0]));
    for is_stopped in [true, false] {
        in_both_modes(async |mut host| {
            host.send(Start(Job(0))).await;
            match is_stopped {
                true => host.crash_for(secs(6)).await,
                false => host.sim.advance_wall_clock(secs(6)),
            }
            assert!(!host.run("1").ask(Signal(Note(7))).await.unwrap());
            assert_eq!(host.output().await, Err(StepError::TimedOut));
        });
    }
}

#[test]
fn more_deadlines_than_fit_in_a_turn_precede_a_late_signal() {
    deploy(async |flow, _| {
        let wait = async |_| {
            let note = flow.signal_within::<Note>(secs(2)).await;
            // Together, these are more steps than fit in a batch.
            assert!((0..5).all(|_| flow.patched("step")));
            note.ok().map(|note| note.0)
        };
        Ok(join_all((0..300).map(wait)).await.into_iter().flatten().collect())
    });
    on_host(async |host| {
        host.send(Start(Job(0))).await;
        host.sim.advance_wall_clock(secs(6));
        assert!(!host.run("1").ask(Signal(Note(7))).await.unwrap());
        assert_eq!(host.output().await, Ok(vec![]));
    });
}

#[test]
fn loop_takes_more_waiting_signals_than_a_batch_has_steps() {
    deploy(async |flow, _| {
        let mut sum = 0;
        while let Ok(Note(note)) = flow.signal_within(secs(5)).await {
            sum += note * u64::from(flow.patched("each"));
        }
        Ok(vec![flow.call(Work(sum)).await?])
    });
    in_both_modes(async |mut host| {
        for _ in 0..14 {
            let signals = (0..100).map(|_| host.run("1").signal(Note(1)).into_future());
            try_join_all(signals).await.unwrap();
        }
        host.run("1").start(Job(0)).await.unwrap();
        host.crash().await;
        assert_eq!((host.output().await, host.calls.inputs()), (Ok(vec![1_400]), vec![1_400]));
    });
}

/// Waits for a step or a signal on one line, whichever branch calls it.
async fn shared_helper(flow: &Flow, round: u64) -> Result<(), StepError> {
    match round % 3 {
        0 => flow.call(Work(10)).await.map(drop),
        1 => flow.sleep(secs(1)).await,
        _ => flow.signal::<Note>().await.map(drop),
    }
}

thread_local! {
    /// Whether the `select!` of a [`Racer`] is biased.
    static IS_BIASED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

commands! {
    /// Races two equal steps in each round, in boxed futures if it is true.
    pub(super) struct Racer(pub(super) bool) -> Output;
}

impl Workflow for Racer {
    const KIND: &'static str = "racer";
    type Activities = (Work, Charge);
    type Signals = (Note, Memo);

    async fn run(self, flow: Flow) -> Output {
        let mut branches = Vec::new();
        for round in 0..if self.0 { 1 } else { 30 } {
            let branch = async |number| match self.0 {
                true => Box::pin(shared_helper(&flow, round)).await.map(|()| number),
                false => shared_helper(&flow, round).await.map(|()| number),
            };
            branches.push(match IS_BIASED.get() {
                true => tokio::select! { biased; it = branch(1) => it?, it = branch(2) => it? },
                false => tokio::select! { it = branch(1) => it?, it = branch(2) => it? },
            });
            flow.call(charge(branches[round as usize])).await?;
        }
        flow.signal::<Memo>().await.map(|_| branches)
    }
}

/// The run is quarantined before it takes a step, and continues once its code is corrected.
#[test]
fn equal_steps_in_a_select_need_a_bias_and_keep_their_branches() {
    for is_boxed in [false, true] {
        in_both_modes(async |mut host| {
            let run = |host: &Host| host.node.entity::<Run<Racer>>("1").unwrap();
            IS_BIASED.set(false);
            run(&host).start(Racer(is_boxed)).await.unwrap();
            if !is_boxed {
                let error = timeout(secs(5), run(&host).result()).await.unwrap().unwrap_err();
                assert_mentions(&error.to_string(), &["add `biased;`"]);
                assert_eq!(host.calls.inputs(), [0; 0]);
                IS_BIASED.set(true);
                host.crash().await;
            }
            for _ in 0..10 {
                run(&host).signal(Note(0)).await.unwrap();
                sleep(millis(1_100)).await;
            }
            host.crash().await;
            run(&host).signal(Memo(String::new())).await.unwrap();
            let (output, mut charged) = (run(&host).result().await.unwrap(), host.calls.inputs());
            charged.retain(|input| *input != 10);
            assert_eq!(output, Ok(charged));
        });
    }
}

#[test]
fn tokio_timers_and_tasks_quarantine_the_run() {
    deploy(async |flow, input| {
        match input {
            0 => drop(timeout(secs(1), flow.signal::<Note>()).await),
            _ => drop(join(tokio::spawn(async {}), flow.signal::<Note>()).await),
        }
        Ok(vec![])
    });
    for (input, reason) in [(0, "uses a Tokio timer"), (1, "spawns a task")] {
        on_host(async |host| {
            host.send(Start(Job(input))).await;
            assert_mentions(&host.quarantine().await, &[reason]);
        });
    }
}

#[test]
fn timeout_ends_the_wait_for_a_step_even_after_a_cancellation() {
    deploy(async |flow, _| {
        let flow = flow.with_close_policy(ClosePolicy::Abandon);
        let fast = flow.timeout(secs(2), flow.call(Work(1_000))).await??;
        let mut slow = flow.call(Work(9_000));
        assert_eq!(flow.timeout(secs(2), &mut slow).await, Err(StepError::TimedOut));
        Ok(vec![fast, slow.await?])
    });
    in_both_modes(async |host| {
        host.send(Start(Job(0))).await;
        host.send(Cancel).await;
        assert_eq!(host.output().await, Ok(vec![1_000, 9_000]));
    });
}

#[test]
fn function_forgets_an_event_that_was_rejected() {
    deploy(async |flow, _| {
        let length = flow.signal::<Memo>().await?.0.len() as u64;
        Ok(vec![flow.call(Work(length)).await?])
    });
    on_host(async |host| {
        host.send(Start(Job(0))).await;
        let error = host.run("1").ask(Signal(Memo("x".repeat(1_100_000)))).await.unwrap_err();
        assert_eq!(error.commit_status(), CommitStatus::None);
        host.send(Signal(Memo("abc".into()))).await;
        assert_eq!((host.output().await, host.calls.inputs()), (Ok(vec![3]), vec![3]));
    });
}

#[test]
fn history_with_recorded_orders_needs_no_bias() {
    type Stored = Vec<(&'static str, Vec<u8>)>;
    let resume = |history: Stored| {
        let kit = EntityTestKit::builder(Run::<Racer>::default())
            .activity(ActivitySettings::default(), |Work(ms), _| async move { Ok(ms) })
            .activity(ActivitySettings::default(), |it, attempt| {
                Calls::default().charge(it, attempt)
            });
        let mut kit =
            history.into_iter().fold(kit, |kit, (name, it)| kit.given_stored(name, 1, it)).start();
        kit.run(Signal(Note(0)));
        kit.advance(secs(2));
        let stored = |it: &<Run<Racer> as EventSourced>::Event| {
            (it.schema().name, it.encode().unwrap().to_vec())
        };
        Stored::from_iter(kit.events().iter().map(stored))
    };
    // The start, and the order of its two steps.
    let mut history = vec![("started", vec![1, 1, 0, 1]), ("ordered", vec![1, 1, 0, 2, 0, 1])];
    for _ in 0..4 {
        history = resume(history);
    }
    let count = |name| history.iter().filter(|it| it.0 == name).count();
    assert!(count("ordered") > 4 && count("stalled") == 0, "{history:?}");
}
