//! Exports of a cluster that is being written to.

use std::{cell::Cell, io::Cursor};

use duractor::{
    RequestId,
    export::{Import, Selection},
};
use futures_util::{
    TryStreamExt,
    future::{join, join_all},
};

use crate::common::*;

const PURSES: u64 = 12;

#[derive(Event)]
struct Moved {
    by: i64,
}

commands! {
    struct Move { by: i64 } -> ();
    struct Balance -> i64;
}

struct Purse {
    deletes_events: bool,
}

impl EventSourced for Purse {
    const KIND: &'static str = "purse";
    type State = i64;
    type Event = Moved;
    type Commands = (Move, Balance);

    fn settings(&self) -> EntitySettings {
        let settings = EntitySettings::default().snapshot_every(4).keep_snapshots(1);
        settings.delete_events(self.deletes_events)
    }

    fn apply(balance: &mut i64, moved: &Moved) {
        *balance += moved.by;
    }
}

handler!(Purse, Move, |_, it, _| Self::persist(Moved { by: it.by }).no_reply());
handler!(Purse, Balance, |balance, _, _| Effect::reply(*balance));

/// Imports an export with a prefix before each key, and returns the balances of these copies.
async fn imported_balances(node: &Node, text: &str, prefix: &str) -> Vec<i64> {
    let text =
        text.replace(r#"{"kind":"purse","key":""#, &format!(r#"{{"kind":"purse","key":"{prefix}"#));
    let import = Import::read(text.as_bytes(), || Ok(Cursor::new(Vec::new()))).unwrap();
    node.import(import).await.unwrap();
    let mut balances = Vec::new();
    for key in 0..PURSES {
        let purse = node.entity::<Purse>(&format!("{prefix}{key}")).unwrap();
        balances.push(purse.ask(Balance).timeout(secs(60)).await.unwrap());
    }
    balances
}

#[test]
fn export_has_all_of_a_transaction_or_none() {
    for (seed, deletes_events) in [(1, false), (2, true)] {
        let sim = Sim::new(move |node, _: &World| node.register(Purse { deletes_events }));
        passes(sim.nodes(3).shards(5), seed, async |world: World| {
            let (node, is_done) = (world.node(1).unwrap(), Cell::new(false));
            let purse = |key: u64| node.entity::<Purse>(&(key % PURSES).to_string()).unwrap();
            let transfer = async |worker: u64| {
                for round in (0_u64..).take_while(|_| !is_done.get()) {
                    let (mut transaction, by) = (node.transaction(), 1 + (round % 97) as i64);
                    transaction.ask(&purse(3 * worker + round % 3), Move { by: -by });
                    transaction.ask(&purse(3 * worker + (round + 1) % 3), Move { by });
                    // These have coordinators of their own.
                    if worker.is_multiple_of(2) {
                        let id = RequestId::new(&format!("{worker}-{round}")).unwrap();
                        transaction = transaction.request_id(id);
                    }
                    transaction.run().await.unwrap();
                }
            };
            let export = async {
                let mut exports = Vec::new();
                // Kinds that delete events get the time to do so before the first export.
                world.advance(secs(2)).await;
                for _ in 0..15 {
                    let chunks = node.export(Selection::default()).await.unwrap();
                    let chunks: Vec<_> = chunks.try_collect().await.unwrap();
                    exports.push(String::from_utf8(chunks.concat()).unwrap());
                }
                is_done.set(true);
                exports
            };
            let (_, exports) = join(join_all((0..4).map(&transfer)), export).await;
            for (number, text) in exports.iter().enumerate() {
                let balances = imported_balances(&node, text, &format!("copy-{number}-")).await;
                assert!(balances.iter().any(|it| *it != 0));
                assert_eq!(balances.iter().sum::<i64>(), 0, "export {number}: {balances:?}");
            }
        });
    }
}
