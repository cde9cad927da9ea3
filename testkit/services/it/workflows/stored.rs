//! Stored histories, and the idempotency keys of runs that a restore has set back.

use duractor::testing::{from_hex, is_reserved, records};

use super::{
    steps::{ask, builder, output},
    *,
};
use crate::levels::with_member_at;

type Record = <Run<Job> as EventSourced>::Event;
/// The name and the payload of an event.
type Stored = (&'static str, Vec<u8>);

/// A run of `Plan::Saga` that waits for its signal, and then one event of each other kind.
const STORED: [(&str, &str); 10] = [
    ("started", "81d095ffbc31010001"),
    ("step-began", "8182a0abfef96201010f4465706f73697420746f2074696c6c018c93a49d9ddcb3e4b801"),
    ("step-ended", "81d095ffbc31000a074465706f736974010501"),
    ("step-began", "81e090d3c631020200008090fbd309"),
    ("signalled", "f5d395ffbc31044e6f7465010701"),
    ("finished", "0c065363726970740100020507"),
    ("cancelled", "01"),
    ("terminated", "0178"),
    ("restart-requested", "0178"),
    ("restarted", "020304"),
];

#[test]
fn run_that_has_lost_its_steps_repeats_them_with_the_same_keys() {
    let keys = |started_ms: u8| {
        let calls = Calls::default();
        // The record of a start with `Plan::FanOut`.
        let started = vec![started_ms, 1, 1, 1];
        let mut kit = builder(&calls).given_stored("started", 1, started).start();
        ask(&kit, Signal(Note(0))).unwrap();
        output(&mut kit).unwrap();
        calls.keys().into_iter().collect()
    };
    let first: BTreeSet<_> = keys(1);
    assert_eq!(first.len(), 40);
    assert_eq!(first, keys(1));
    assert!(first.is_disjoint(&keys(2)));
    // Outside systems have stored these keys, so their derivation must not change.
    assert_eq!(first.first().unwrap(), "02baea2e-d2dd-4bc1-bfec-e3d4956151b6");
}

#[test]
fn stored_history_keeps_replaying() {
    let mut kit = builder(&Calls::default());
    for (index, (name, hex)) in STORED.into_iter().enumerate() {
        let bytes = from_hex(hex).unwrap();
        let decoded = Record::decode(name, 1, &bytes).unwrap();
        assert_eq!(decoded[0].encode().unwrap(), bytes, "{name}");
        if index < 4 {
            kit = kit.given_stored(name, 1, bytes);
        }
    }
    let mut kit = kit.start();
    kit.run(Signal(Note(7)));
    assert_eq!((output(&mut kit), kit.state_of::<Till>("till")), (Ok(vec![5, 7]), 0));
}

#[test]
fn records_of_levels_8_and_9_match_their_golden_bytes() {
    let seed = "09".repeat(16);
    for (name, hex, fields) in [
        ("revised", "00", "seed: None"),
        ("revised", "01SEED", "seed: Some([9, 9,"),
        (
            "step-taken",
            "070809010501780206",
            "step: 1, what: Signature { action: Child, name: \"x\", version: 2, digest: 6 }, \
             number: 8, input: 7, site: 9",
        ),
        ("stalled", "02", "records: 2"),
        ("continued", "01010178030179SEED02", r#"version: 2, input: b"y", seed: [9,"#),
        ("adopted", "07036a6f620131SEED", "number: 7, seed: [9,"),
        ("child-cancelled", "03", "step: 3"),
        ("progressed", "0137", r#"json: "7""#),
        ("step-ended", "01010502", "step: 2, result: Err(LimitReached)"),
        ("step-ended", "01010602", "Err(AlreadyStarted)"),
        ("step-ended", "010107017802", r#"Err(ChildTerminated("x"))"#),
        ("steps-queued", "", "Queued"),
        ("elapsed", "0102", "last_step: 2"),
        ("ordered", "010300020100", "ties: [(3, 0, [1, 0])]"),
        ("cancellation-watched", "07", "ignored: 7"),
        ("cancelled-again", "0164", "ignored: 100"),
        ("seed-kept", "010902", "counts: [(9, 2)]"),
        ("work-owned", "01020701036a6f6201310201", "policy: Terminate, is_shielded: true"),
        ("work-released", "0007", "id: Call(7)"),
        ("work-swept", "01020207", "cause: Tree, from: Child(7)"),
        ("update-received", "01017807017902", r#"version: 2, payload: b"y", number: 7"#),
        ("update-answered", "07", "number: 7"),
    ] {
        let bytes = from_hex(&hex.replace("SEED", &seed)).unwrap();
        let decoded = Record::decode(name, 1, &bytes).unwrap();
        assert_eq!(decoded[0].encode().unwrap(), bytes, "{name}");
        assert_mentions(&format!("{decoded:?}"), &[fields]);
    }
}

/// The start of `Job(0)`, as a release without seeds has recorded it.
const OLD_START: (&str, &str) = ("started", "01010001");
const NEW_START: [(&str, &str); 2] = [("revised", "0109090909090909090909090909090909"), OLD_START];

fn unhex(events: &[(&'static str, &str)]) -> Vec<Stored> {
    events.iter().map(|(name, hex)| (*name, from_hex(hex).unwrap())).collect()
}

/// Continues a history with `Note(7)`. Returns the calls, and the history afterwards.
fn resume(history: Vec<Stored>) -> (Calls, Vec<Stored>) {
    let calls = Calls::default();
    let seen = calls.clone();
    let kit = EntityTestKit::builder(Run::<Job>::default())
        .activity(ActivitySettings::default(), move |it, attempt| seen.clone().charge(it, attempt))
        .activity(ActivitySettings::default(), |Work(ms), _| async move { Ok(ms) })
        .activity(ActivitySettings::default(), |_: Tally, _| async { Ok(()) })
        .activity(ActivitySettings::default(), |_: Fetch, _| async { Ok(String::new()) });
    let mut kit =
        history.into_iter().fold(kit, |kit, (name, it)| kit.given_stored(name, 1, it)).start();
    kit.run(Signal(Note(7)));
    kit.advance(secs(1));
    let stored = |it: &Record| (it.schema().name, it.encode().unwrap().to_vec());
    (calls, kit.events().iter().map(stored).collect())
}

/// Keys derive from the input's value, so `cust-21` does not get the key of `cust-12` after a
/// restore.
#[test]
fn lost_calls_keep_their_own_keys_in_any_order() {
    let keys = |start, customers: [u64; 2]| {
        deploy(async move |flow, _| try_join_all(customers.map(|it| flow.call(charge(it)))).await);
        let calls = resume(unhex(start)).0.0.lock().unwrap().clone();
        BTreeMap::from_iter(calls)
    };
    let first = keys(&NEW_START[..], [12, 21]);
    assert_eq!((first.len(), &first), (2, &keys(&NEW_START[..], [21, 12])));
    // The keys that an earlier release has used depend on the order, and must stay as they are.
    let old = keys(&[OLD_START][..], [12, 21]);
    assert!(old.len() == 2 && old.keys().eq(keys(&[OLD_START][..], [21, 12]).keys()));
}

/// The version is not part of a key, so equal calls are counted across versions.
#[test]
fn raised_version_does_not_repeat_a_key() {
    deploy(async |flow, _| {
        loop {
            flow.signal::<Note>().await?;
            flow.call(charge(12)).await?;
        }
    });
    for start in [&[OLD_START][..], &NEW_START] {
        let (first, mut history) = resume(unhex(start));
        let (_, step) = history.iter_mut().find(|(name, _)| *name == "step-taken").unwrap();
        let version = step.windows(7).position(|it| it == b"Charge\x02").unwrap() + 6;
        step[version] = 1;
        let (second, _) = resume(history);
        assert_eq!([first.inputs(), second.inputs()], [[12], [12]]);
        assert_ne!(first.keys(), second.keys());
    }
}

#[test]
fn keys_survive_the_loss_of_a_continuation_and_a_child() {
    deploy(async |flow, round| {
        flow.call(charge(12)).await?;
        match round {
            0 | 1 => flow.continue_as_new(Job(round + 1)).await,
            2 => flow.child("child", Job(3)).await?,
            _ => Ok(vec![]),
        }
    });
    let keys = resume(unhex(&NEW_START)).0.keys();
    // An hour later, by the clock of the workflow.
    let later = [&NEW_START[..], &[("signalled", "80f8c0afbe31044e6f7465010701")]].concat();
    assert_eq!(resume(unhex(&later)).0.keys(), keys);
    // Outside systems store these keys, so their derivation must not change.
    assert_eq!(
        keys,
        [
            "48b987df-2a18-4080-abe4-17db7019732e",
            "8f415c29-87f6-4d94-a5a8-60022899bb59",
            "24d0812c-167f-4fdd-9b4b-29bb8a06165b",
            "519c5433-6058-41a4-a322-e43d6fb60884"
        ]
    );
}

/// The start of a run whose seed continuations keep.
const LASTING_START: [(&str, &str); 2] =
    [("revised", "016c617374090909090909090909090909"), OLD_START];

#[test]
fn lost_calls_keep_their_keys_across_continuations_without_merging_equal_ones() {
    let keys = |start: &[_], customers: [u64; 3], has_keys: bool| {
        deploy(async move |flow, round| {
            let Some(&customer) = customers.get(round as usize) else { return Ok(vec![]) };
            let keyed = flow.with_key(&customer.to_string());
            if has_keys { &keyed } else { &flow }.call(charge(customer)).await?;
            flow.continue_as_new(Job(round + 1)).await
        });
        BTreeMap::from_iter(resume(unhex(start)).0.0.lock().unwrap().clone())
    };
    let first = keys(&LASTING_START, [1, 2, 1], false);
    assert_eq!((first.len(), &first), (3, &keys(&LASTING_START, [2, 1, 1], false)));
    // A given key does not depend on the run's start.
    let given = keys(&LASTING_START, [1, 2, 3], true);
    assert_eq!((given.len(), &given), (3, &keys(&NEW_START, [3, 2, 1], true)));
    // Outside systems store these keys, so their derivation must not change.
    let lowest = [first, given].map(|keys| keys.into_keys().next().unwrap());
    assert_eq!(
        lowest,
        ["06a24cbd-caaf-4578-b59d-401da2012aab", "10001439-662e-4437-b782-83c27daf0661"]
    );
}

#[test]
fn no_key_repeats_when_a_continuation_takes_a_new_seed() {
    deploy(async |flow, round| {
        let others = (0..400).map(|it| flow.call(charge(1 + 400 * round + it)));
        try_join_all(others.chain([flow.call(charge(0))])).await?;
        if round < 3 { flow.continue_as_new(Job(round + 1)).await } else { Ok(vec![]) }
    });
    on_host(async |host| {
        host.send(Start(Job(0))).await;
        host.output().await.unwrap();
        assert_eq!(BTreeSet::from_iter(host.calls.keys()).len(), 4 * 401);
    });
}

#[test]
fn released_history_keeps_the_answers_of_its_patches() {
    deploy(async |flow, _| {
        let price = if flow.patched("x") { 60 } else { 30 };
        flow.signal::<Note>().await?;
        flow.signal::<Note>().await?;
        Ok(vec![flow.call(charge(price)).await?])
    });
    let (patch, note) = (("step-began", "00010401780000"), ("signalled", "01044e6f7465010701"));
    assert_eq!(resume(unhex(&[OLD_START, note])).0.inputs(), [30]);
    assert_eq!(resume(unhex(&[OLD_START, patch, note])).0.inputs(), [60]);
}

#[test]
fn only_released_records_are_written_until_every_member_has_level_8() {
    let sim = Sim::new(|node, _: &World| {
        deploy(async |flow, input| {
            match input {
                1 => return flow.continue_as_new(Job(3)).await,
                2 => return flow.sleep(secs(1)).then(|_| flow.child("child", Job(3))).await?,
                3 => return Ok(vec![3]),
                _ => flow.set_progress::<Job>(&1),
            }
            let receipt = flow.call(charge(12)).await?;
            Ok(vec![receipt, flow.signal_within::<Note>(DAY).await?.0, flow.call(Work(1)).await?])
        });
        app(node, &Calls::default())
    });
    passes(sim.nodes(3).shards(1), 1, async |world: World| {
        let leader = with_member_at(&world, 7).await;
        let run = leader.entity::<Run<Job>>("1").unwrap();
        let names = async || {
            let all = records(&run).await.unwrap().into_iter().map(|it| it.event.name.to_string());
            all.filter(|name| !is_reserved(name)).collect::<Vec<_>>()
        };
        world.ask::<Run<Job>, _>("1", Start(Job(0))).await.unwrap();
        world.advance(secs(1)).await;
        assert_eq!(names().await, ["started", "step-began", "step-ended", "step-began"]);

        let [continued, parent] = ["2", "3"].map(|key| leader.entity::<Run<Job>>(key).unwrap());
        let error = continued.ask(Start(Job(1))).await.unwrap_err().to_string();
        assert!(error.contains("needs cluster level 8"), "{error}");
        parent.ask(Start(Job(2))).await.unwrap();
        world.advance(secs(20)).await;
        assert_eq!(parent.ask(Status::default()).await.unwrap(), WorkflowStatus::Running);

        world.restart(3);
        world.until("the upgrade", secs(30), async || leader.check_level(8).is_ok()).await;
        world.ask::<Run<Job>, _>("1", Signal(Note(7))).await.unwrap();
        assert_eq!(output_of(&run).await, Ok(vec![1, 7, 1]));
        assert_eq!(names().await[4..7], ["revised", "signalled", "step-taken"]);
        assert!(continued.ask(Start(Job(1))).await.unwrap());
        assert_eq!(output_of(&continued).await, Ok(vec![3]));
        assert_eq!(output_of(&parent).await, Ok(vec![3]));
    });
}

/// A run's start is retried until the node has read the cluster's level.
#[test]
fn run_does_not_start_while_the_level_is_unknown() {
    let sim = Sim::new(|node, _: &World| {
        deploy(async |flow, _| {
            flow.set_progress::<Job>(&1);
            Ok(vec![flow.signal::<Note>().await?.0])
        });
        app(node, &Calls::default())
    });
    passes(sim.nodes(3).shards(1), 1, async |world: World| {
        let run = with_member_at(&world, 1).await.entity::<Run<Job>>("1").unwrap();
        let error = run.ask(Start(Job(0))).await.unwrap_err().to_string();
        assert!(error.contains("does not know the members' releases yet"), "{error}");

        world.restart(3);
        assert!(run.ask(Start(Job(0))).timeout(secs(30)).await.unwrap());
        assert_eq!(run.progress().await.unwrap(), Some(1));
    });
}
