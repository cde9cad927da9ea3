//! Tests that the end of an incarnation loses nothing, whether or not commands are pipelined.

use crate::common::*;

#[derive(Event)]
struct Noted(u32);

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Step {
    Note(u32),
    /// Sets the named timer, which notes the number after this many seconds.
    Later(char, u64, u32),
    Cancel(char),
    Passivate,
    Delete,
    /// Stashes the command while there are notes.
    WhenEmpty,
    /// Delivers a command that the account `one` stashes until its total is positive.
    Deliver,
}

use Step::*;

commands! {
    struct Run(Vec<Step>) -> ();
    struct Notes -> Vec<u32>;
}

struct Notebook(EntitySettings);

impl EventSourced for Notebook {
    const KIND: &'static str = "notebook";
    type State = Vec<u32>;
    type Event = Noted;
    type Commands = (Run, Notes);

    fn apply(notes: &mut Vec<u32>, Noted(note): &Noted) {
        notes.push(*note);
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

handler!(Notebook, Notes, |notes, _, _| Effect::reply(notes.clone()));

handler!(Notebook, Run, |notes, Run(steps), _| {
    let note = |step: &Step| if let Note(note) = step { Some(Noted(*note)) } else { None };
    let effect = match steps[0] {
        WhenEmpty if !notes.is_empty() => Effect::stash(Run(steps.clone())),
        _ => Self::persist_all(steps.iter().filter_map(note).collect()).no_reply(),
    };
    steps.into_iter().fold(effect, |effect, step| match step {
        Note(_) | WhenEmpty => effect,
        Later(name, after, note) => effect.timer(name, secs(after), Run(vec![Note(note)])),
        Cancel(name) => effect.cancel_timer(name),
        Passivate => effect.passivate(),
        Delete => effect.delete(),
        Deliver => effect.deliver::<Account, _>("one", WhenPositive {}),
    })
});

async fn start(settings: EntitySettings) -> (World, Node, EntityRef<Notebook>) {
    let world = World::new();
    let builder = world.builder().register(Account::default()).register(Notebook(settings));
    let node = builder.start().await.unwrap();
    let notebook = node.entity("a").unwrap();
    (world, node, notebook)
}

async fn run(notebook: &EntityRef<Notebook>, steps: &[Step]) {
    notebook.tell(Run(steps.to_vec())).unwrap();
    sleep(millis(1)).await;
}

async fn final_notes(node: Node, notebook: &EntityRef<Notebook>) -> Vec<u32> {
    sleep(secs(20)).await;
    let notes = notebook.ask(Notes).await.unwrap();
    finish(node).await;
    notes
}

/// Checks the notes that result if the commands run one at a time, and if they all arrive before
/// the first commit. That commit is then delayed beyond the due time of any earlier timer.
async fn check(earlier: &[Step], commands: &[&[Step]], expected: &[u32]) {
    for (is_pipelined, max_in_flight) in [(false, 100), (true, 100), (true, 1)] {
        let (world, node, notebook) =
            start(EntitySettings::default().max_in_flight(max_in_flight)).await;
        run(&notebook, earlier).await;
        if is_pipelined {
            world.journal.hold();
        }
        for steps in commands {
            run(&notebook, steps).await;
        }
        sleep(secs(3)).await;
        world.journal.release();
        let notes = final_notes(node, &notebook).await;
        assert_eq!(notes, expected, "{commands:?}, {is_pipelined}, {max_in_flight}");
    }
}

/// Commands queued behind a passivation wait for the next incarnation, so their timers fire.
#[tokio::test(start_paused = true)]
async fn timer_behind_a_passivation_fires() {
    check(&[Note(0)], &[&[Note(1), Passivate], &[Later('a', 1, 2)]], &[0, 1, 2]).await;
}

/// A deleted entity stays active while it has timers.
#[tokio::test(start_paused = true)]
async fn timer_behind_a_deletion_fires() {
    check(&[Note(0)], &[&[Delete], &[Later('a', 1, 2)]], &[2]).await;
    check(&[Note(0)], &[&[WhenEmpty, Later('a', 1, 2)], &[Delete]], &[2]).await;
}

#[tokio::test(start_paused = true)]
async fn timer_of_a_deleted_entity_outlives_its_last_delivery() {
    let (_, node, notebook) = start(EntitySettings::default()).await;
    run(&notebook, &[Note(0), Deliver, Delete]).await;
    run(&notebook, &[Later('a', 5, 1)]).await;
    account(&node, "one").ask(Add { by: 1 }).await.unwrap();
    assert_eq!(final_notes(node, &notebook).await, [1]);
}

/// A cancellation takes effect before its commit, even if the timer's command is already queued.
#[tokio::test(start_paused = true)]
async fn cancelled_timer_never_runs() {
    let earlier = [Later('a', 1, 9)];
    check(&earlier, &[&[Note(1)], &[Cancel('a')]], &[1]).await;
    check(&earlier, &[&[Note(1)], &[Later('a', 1, 2)]], &[1, 2]).await;
    check(&earlier, &[&[Note(1)], &[Delete, Later('b', 1, 8)]], &[]).await;
    check(&earlier, &[&[Note(1)], &[Passivate, Later('b', 1, 8)]], &[1]).await;
    check(&earlier, &[&[Note(1), Passivate], &[Later('a', 5, 2)]], &[1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn timers_fire_by_due_time_and_then_in_the_order_set() {
    let timers = [Later('d', 2, 4), Later('c', 1, 1), Later('a', 1, 2), Later('b', 1, 3)];
    check(&[Note(0)], &[&timers], &[0, 1, 2, 3, 4]).await;
}

#[tokio::test(start_paused = true)]
async fn timer_that_is_due_during_a_passivation_does_not_restart_the_entity() {
    let (world, node, notebook) = start(EntitySettings::default()).await;
    run(&notebook, &[Later('a', 1, 9)]).await;
    world.journal.hold();
    run(&notebook, &[Note(1), Passivate]).await;
    sleep(secs(2)).await;
    world.journal.release();
    sleep(secs(1)).await;
    assert_eq!(active::<Notebook>(&node), 0);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn stash_keeps_its_order_ahead_of_the_commands_behind_a_passivation() {
    let commands: [&[Step]; 5] = [
        &[WhenEmpty, Note(1)],
        &[WhenEmpty, Note(2)],
        &[Note(3), Passivate],
        &[WhenEmpty, Note(4)],
        &[Delete],
    ];
    check(&[Note(0)], &commands, &[1]).await;
}

/// A deletion in a transaction unstashes commands even if a pending delivery keeps the entity
/// active.
#[tokio::test(start_paused = true)]
async fn deletion_in_a_transaction_unstashes() {
    for other in ["a", "b", "c", "d", "e", "f"] {
        let (_, node, notebook) = start(EntitySettings::default()).await;
        run(&notebook, &[Note(0), Deliver]).await;
        run(&notebook, &[WhenEmpty, Note(1)]).await;
        let mut transaction = node.transaction();
        transaction.ask(&notebook, Run(vec![Delete]));
        transaction.ask(&account(&node, other), Get {});
        transaction.run().await.unwrap();
        assert_eq!(final_notes(node, &notebook).await, [1], "{other}");
    }
}

#[tokio::test(start_paused = true)]
async fn stashed_command_passivates_only_when_it_completes() {
    let (_, node, notebook) = start(EntitySettings::default()).await;
    run(&notebook, &[Note(0), Later('a', 1, 1)]).await;
    notebook.tell(Run(vec![WhenEmpty, Passivate])).unwrap();
    run_ready_tasks().await;
    tokio::time::advance(secs(2)).await;
    run_ready_tasks().await;
    let notes = spawn_ask(notebook.ask(Notes));
    run_ready_tasks().await;
    assert!(notes.is_finished(), "the entity is busy");
    assert_eq!(notes.await.unwrap().unwrap(), [0, 1]);
    finish(node).await;
}

/// An import ends the incarnation, and the next one takes over its timers.
#[tokio::test(start_paused = true)]
async fn timers_outlive_an_import() {
    let (_, node, one) = one_account().await;
    for (name, after_ms, by) in [("a", 10_000, 1), ("b", 20_000, 10), ("c", 30_000, 100)] {
        one.ask(AddLater { name: name.into(), after_ms, by }).await.unwrap();
    }
    sleep(secs(5)).await;
    let line = r#"{"kind":"account","key":"one","name":"Added","payload":{"by":1000}}"#;
    let import = Import::read(line.as_bytes(), || Ok(Cursor::new(Vec::<u8>::new())));
    node.import(import.unwrap()).await.unwrap();
    sleep(secs(6)).await;
    assert_eq!(total(&node, "one").await, 1001);
    one.ask(CancelLater { name: "b".into() }).await.unwrap();
    sleep(secs(20)).await;
    assert_eq!(total(&node, "one").await, 1101);
    finish(node).await;
}
