//! Tests of the application in the simulator, and of the demo on real processes.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    process::Command,
    sync::{Arc, Mutex},
    time::Duration,
};

use billing::{Account, AccountCommands, Charge, Invoice, InvoiceNumbers, NextNumber};
use duractor::{
    NodeBuilder,
    activity::{ActivitySettings, Attempt},
    workflow::{Run, Start, Status, WorkflowStatus},
};
use duractor_testkit::sim::{Fault, Nemesis, World, sim_test};

/// A payment provider: the cents that it has charged for each idempotency key.
type Provider = Arc<Mutex<BTreeMap<String, u64>>>;

fn app(node: NodeBuilder, world: &World) -> NodeBuilder {
    let provider = world.shared("provider", Provider::default);
    let charge = move |charge: Charge, attempt: Attempt| {
        provider.lock().unwrap().insert(attempt.idempotency_key().to_owned(), charge.cents);
        ready(Ok(()))
    };
    // `mock` delays, fails and repeats the activity's attempts.
    billing::register(node).activity(ActivitySettings::default(), world.mock(charge))
}

/// Draws an invoice number through any node that can reach the singleton.
async fn invoice_number(world: &World) -> String {
    loop {
        for node in (1..=3).filter_map(|number| world.node(number)) {
            if let Ok(drawn) = node.singleton_actor::<InvoiceNumbers>().ask(NextNumber).await {
                return format!("{}-{}", drawn.token, drawn.reply);
            }
        }
        world.advance(Duration::from_millis(100)).await;
    }
}

// The simulator itself checks that every acknowledged command took effect once.
#[sim_test(app, nodes = 3, seeds = 3)]
async fn usage_is_charged_once_despite_crashes(world: World) {
    world.nemesis(Nemesis::of([Fault::Crash, Fault::Kill, Fault::Partition]).at_most(4));
    let account = world.entity::<Account>("ada");
    let mut invoices = BTreeSet::new();
    for cents in 1..=6 {
        account.record_usage(cents).await.unwrap();
        let number = invoice_number(&world).await;
        let start = Start(Invoice { account: "ada".into() });
        world.ask::<Run<Invoice>, _>(&number, start).await.unwrap();
        assert!(invoices.insert(number), "an invoice number was issued twice");
        world.advance(Duration::from_millis(300)).await;
    }
    for number in &invoices {
        let run = world.entity::<Run<Invoice>>(number);
        let is_paid = async || {
            matches!(run.ask(Status::default()).await, Ok(WorkflowStatus::Finished(Ok(_))))
        };
        world.until("the invoice is paid", Duration::from_secs(120), is_paid).await;
    }
    let totals = account.get_totals().await.unwrap();
    assert_eq!((totals.used, totals.billed), (21, 21));
    let charges = world.shared("provider", Provider::default).lock().unwrap().clone();
    assert_eq!((charges.len(), charges.values().sum()), (6, 21));
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn demo_passes_and_removes_its_data() {
        let temp = tempfile::tempdir().unwrap();
        // The nodes inherit the pipe for errors, so this also waits until none of them is left.
        let demo = Command::new(env!("CARGO_BIN_EXE_billing"))
            .env("TMPDIR", temp.path())
            .output()
            .unwrap();
        let output = String::from_utf8([demo.stdout, demo.stderr].concat()).unwrap();
        assert!(demo.status.success() && output.contains("Passed"), "{output}");
        assert_eq!(temp.path().read_dir().unwrap().count(), 0);
    }
}
