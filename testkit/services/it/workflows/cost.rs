//! The work and the traffic of a run, which must not grow faster than its history.

use std::thread;

use duractor::{monitoring::Value, testing::take_visits};

use super::*;

/// The thread of each start of the function.
type Starts = Arc<Mutex<Vec<thread::ThreadId>>>;

/// Deploys a function that takes as many steps as its input says.
fn deploy_steps(is_fan_out: bool, starts: Starts) {
    deploy(async move |flow, steps| {
        starts.lock().unwrap().push(thread::current().id());
        let mut receipts = Vec::new();
        for group in Vec::from_iter(0..steps).chunks(if is_fan_out { 1_000 } else { 1 }) {
            receipts.extend(try_join_all(group.iter().map(|it| flow.call(charge(*it)))).await?);
        }
        Ok(receipts)
    });
}

#[test]
fn function_starts_once_and_a_step_costs_the_same_in_a_longer_run() {
    for is_fan_out in [false, true] {
        let [short, long] = [80, 320].map(|steps| {
            let starts = Starts::default();
            deploy_steps(is_fan_out, starts.clone());
            on_host(async |host| {
                take_visits();
                host.send(Start(Job(steps))).await;
                assert_eq!(host.output().await.unwrap().len() as u64, steps);
                assert_eq!(starts.lock().unwrap().len(), 1);
                take_visits() / steps
            })
        });
        assert!(short > 0 && 2 * long <= 3 * short, "fan-out {is_fan_out}: {short}, {long}");
    }
}

#[test]
fn function_starts_at_most_once_on_each_thread() {
    let (starts, calls, dir) = (Starts::default(), Calls::default(), tempfile::tempdir().unwrap());
    let seen = starts.clone();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(3).on_thread_start(move || deploy_steps(false, seen.clone()));
    let output = runtime.enable_all().build().unwrap().block_on(async {
        let node = app(Node::builder(dir.path()), &calls).start().await.unwrap();
        let run = node.entity::<Run<Job>>("1").unwrap();
        run.ask(Start(Job(60))).await.unwrap();
        let output = output_of(&run).await;
        node.shutdown().await;
        output
    });
    assert_eq!((output, calls.inputs()), (Ok((1..=60).collect()), (0..60).collect()));
    let starts = starts.lock().unwrap();
    assert_eq!(starts.len(), HashSet::<_>::from_iter(starts.iter()).len(), "{starts:?}");
}

#[test]
fn result_transfers_only_the_output() {
    let sim = Sim::new(|node, _: &World| {
        deploy(async |flow, _| {
            let mut bytes = 0;
            for _ in 0..10 {
                bytes += flow.call(Fetch(20_000)).await?.len() as u64;
                flow.sleep(millis(50)).await?;
            }
            Ok(vec![bytes])
        });
        app(node, &Calls::default())
    });
    passes(sim.nodes(1).shards(1), 1, async |world: World| {
        let client = world.connect_client().await.unwrap();
        let (run, before) = (client.entity::<Run<Job>>("1").unwrap(), world.traffic(1));
        run.ask(Start(Job(0))).await.unwrap();
        world.advance(millis(200)).await;
        // The second wait begins after the end.
        for _ in 0..2 {
            assert_eq!(run.result().await.unwrap(), Ok(vec![200_000]));
        }
        let bytes = world.traffic(1) - before;
        assert!((1..20_000).contains(&bytes), "{bytes}");
        client.shutdown().await;
    });
}

#[test]
fn only_the_result_of_a_long_run_needs_a_watch() {
    deploy(async |flow, ms| Ok(vec![flow.call(Work(ms)).await?]));
    on_host(async |host| {
        for (key, ms, watched) in [("short", 400, 0.0), ("long", 700, 1.0)] {
            let run = host.run(key);
            run.ask(Start(Job(ms))).await.unwrap();
            let meanwhile = async {
                sleep(millis(ms - 100)).await;
                let mut all = host.node.metrics().into_iter();
                all.find(|it| it.name == "duractor_entities_watched").unwrap().value
            };
            let all = tokio::join!(output_of(&run), output_of(&run), meanwhile);
            assert_eq!(all, (Ok(vec![ms]), Ok(vec![ms]), Value::Gauge(watched)));
        }
    });
}

#[test]
fn continuation_costs_the_same_however_many_signals_wait() {
    deploy(async |flow, left| {
        if left == 0 {
            return Ok(vec![]);
        }
        flow.signal::<Note>().await?;
        flow.continue_as_new(Job(left - 1)).await
    });
    let [few, many] = [100, 1_000].map(|signals| {
        on_host(async |host| {
            for _ in 0..signals / 100 {
                let signals = (0..100).map(|_| host.run("1").signal(Note(1)).into_future());
                try_join_all(signals).await.unwrap();
            }
            take_visits();
            host.send(Start(Job(100))).await;
            host.output().await.unwrap();
            take_visits() / 100
        })
    });
    assert!(few > 0 && 2 * many <= 3 * few, "{few}, {many}");
}

#[test]
fn listing_by_status_reads_only_the_unfinished_runs() {
    use duractor::inspect::Cursor;

    use super::replays::Racer;

    on_host(async |host| {
        let run = |key: u64| host.node.entity::<Run<Racer>>(&key.to_string()).unwrap();
        let inspector = host.node.inspect();
        let list = async |status| {
            let (mut filter, mut found, mut next) =
                (RunFilter::default(), Vec::new(), Some(Cursor::default()));
            (filter.kinds, filter.status) = (vec!["racer".into()], Some(status));
            take_visits();
            while let Some(from) = next {
                let page = inspector.workflows(&filter, from, 2).await.unwrap();
                found.extend(page.items.iter().map(|it| it.entity.key().parse::<u64>().unwrap()));
                next = page.next;
            }
            found.sort_unstable();
            (found, take_visits())
        };
        for key in 0..40 {
            run(key).start(Racer(true)).await.unwrap();
        }
        for key in 5..40 {
            run(key).signal(Memo(String::new())).await.unwrap();
        }
        sleep(secs(1)).await;
        assert_eq!(list(RunStatus::Running).await, (vec![0, 1, 2, 3, 4], 5));
        inspector.change_workflow(run(0).id(), WorkflowChange::Terminate, "").await.unwrap();
        run(1).delete().await.unwrap();
        run(9).delete().await.unwrap();
        run(9).start(Racer(true)).await.unwrap();
        sleep(secs(1)).await;
        assert_eq!(list(RunStatus::Running).await, (vec![2, 3, 4, 9], 5));
        assert_eq!(list(RunStatus::Terminated).await.0, [0]);
        assert_eq!(list(RunStatus::Finished).await.0.len(), 34);
    });
}
