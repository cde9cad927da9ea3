//! Changes to state types between two releases.

use super::*;

macro_rules! totals {
    ($name:ident, $delete:literal, $($field:ident),* => $sum:ident, $count:ident) => {
        release!($name, "app",
            EntitySettings::default().snapshot_every(1).keep_snapshots(1).delete_events($delete),
            Totals, Paid = Paid(500), |state, paid| {
                state.$sum += paid.0;
                state.$count += 1;
            };
            #[derive(Event)] pub struct Paid(u64);
            #[derive(Default, Debug, Serialize, Deserialize)] pub struct Totals { $($field: u64),* });
    };
}

totals!(first, false, cents, orders => cents, orders);
totals!(reordered, false, orders, cents => cents, orders);
totals!(deleting, true, cents, orders => cents, orders);
totals!(deleting_reordered, true, orders, cents => cents, orders);
totals!(deleting_renamed, true, total, orders => total, orders);

#[tokio::test(start_paused = true)]
async fn snapshots_with_another_shape_are_rebuilt_from_events() {
    let world = World::new();
    for _ in 0..3 {
        run!(world, first::Write).unwrap();
    }
    assert_eq!(run!(world, reordered::Show).unwrap(), "Totals { orders: 3, cents: 1500 }");
    run!(world, reordered::Write).unwrap();
    assert_eq!(run!(world, reordered::Show).unwrap(), "Totals { orders: 4, cents: 2000 }");
    // After a rollback, the newer snapshots are the foreign ones.
    assert_eq!(run!(world, first::Write).unwrap(), "Totals { cents: 2500, orders: 5 }");
    assert_eq!(run!(world, reordered::Show).unwrap(), "Totals { orders: 5, cents: 2500 }");
}

#[tokio::test(start_paused = true)]
async fn snapshots_of_a_new_shape_are_used() {
    let world = written_by!(first);
    // Nothing is deleted yet, so the shape may change.
    run!(world, deleting_reordered::Write).unwrap();
    assert_eq!(run!(world, deleting_reordered::Show).unwrap(), "Totals { orders: 2, cents: 1000 }");
}

#[tokio::test(start_paused = true)]
async fn state_that_cannot_be_rebuilt_may_be_renamed_but_not_reordered() {
    let stored = async || written_by!(deleting);
    let parts = ["state version 1", "field `cents` would be read as `orders`", "state_version(2)"];
    let message = refusal(stored().await.builder().register(deleting_reordered::App)).await;
    assert_mentions(&message, &parts);
    // The events stay deleted after the setting is turned off.
    assert_mentions(&refusal(stored().await.builder().register(reordered::App)).await, &parts);
    let shown = run!(stored().await, deleting_renamed::Show).unwrap();
    assert_eq!(shown, "Totals { total: 500, orders: 1 }");
}

macro_rules! durable {
    ($name:ident, $($field:ident),*) => {
        #[allow(unused, unreachable_pub, reason = "each test uses a part")]
        mod $name {
            use duractor::{Command, Context, DurableState, Effect, Handle, Replace};

            #[derive(Default, Clone, serde::Serialize, serde::Deserialize)]
            pub struct Totals { $($field: u64),* }

            #[derive(Command)]
            #[command(reply = ())]
            pub struct Write;

            pub struct App;

            impl DurableState for App {
                const KIND: &'static str = "app";
                type State = Totals;
                type Commands = (Write,);
            }

            impl Handle<Write> for App {
                fn handle(&self, _: &Totals, _: Write, _: &Context) -> Effect<Self, ()> {
                    Self::replace(Totals { cents: 1500, orders: 3 }).no_reply()
                }
            }
        }
    };
}

durable!(durable, cents, orders);
durable!(durable_reordered, orders, cents);

#[tokio::test(start_paused = true)]
async fn reordered_durable_state_is_refused() {
    let world = written_by!(durable);
    stop(world.builder().register(durable::App).start().await.unwrap()).await;
    let message = refusal(world.builder().register(durable_reordered::App)).await;
    assert_mentions(&message, &["field `cents` would be read as `orders`", "set `VERSION` to 2"]);
}
