//! Tests that application code which blocks a runtime thread is reported while it does.

use crate::common::*;

struct Slow(Arc<Warnings>);

#[derive(Event)]
struct Crunched;

commands! {
    struct Crunch { in_side_effect: bool } -> ();
}

impl EventSourced for Slow {
    const KIND: &'static str = "slow";
    type State = ();
    type Event = Crunched;
    type Commands = (Crunch,);

    fn apply((): &mut (), _: &Crunched) {}
}

impl Handle<Crunch> for Slow {
    fn handle(&self, (): &(), crunch: Crunch, _: &Context) -> Effect<Self, ()> {
        let warnings = self.0.clone();
        if !crunch.in_side_effect {
            warnings.block();
            return Effect::reply(());
        }
        let side_effect = async move |_: SideEffectContext| {
            warnings.block();
            Ok(())
        };
        Self::persist(Crunched).then(side_effect).no_reply()
    }
}

/// Runs a command that blocks the runtime's only thread until a warning is logged, and returns the
/// warning.
async fn warning(in_side_effect: bool) -> String {
    let (warnings, _capture) = Warnings::capture();
    let node = World::new().builder().register(Slow(warnings.clone())).start().await.unwrap();
    node.entity::<Slow>("one").unwrap().ask(Crunch { in_side_effect }).await.unwrap();
    finish(node).await;
    let lines = warnings.lines.lock().unwrap();
    let [line] = &lines[..] else { panic!("{lines:?}") };
    for part in ["blocking a runtime thread", "entity=slow/one", "command=\"Crunch\""] {
        assert!(line.contains(part), "{line}");
    }
    line.clone()
}

#[tokio::test(start_paused = true)]
async fn blocking_handler_is_reported_while_it_blocks() {
    assert!(warning(false).await.contains("handler"));
}

#[tokio::test(start_paused = true)]
async fn blocking_side_effect_is_reported_while_it_blocks() {
    assert!(warning(true).await.contains("side effect"));
}
