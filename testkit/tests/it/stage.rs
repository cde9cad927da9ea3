//! Tests that run one script on both simulated nodes and real processes.

use duractor_testkit::{
    __private::process::child::NODE_OF_A_TEST,
    stage::{OnProcesses, Processes, Stage, process_test},
};

use crate::common::*;

/// Aborts the process that handles it, like a stack overflow.
#[derive(Command)]
#[command(reply = u64)]
struct Abort;

struct Account;

impl EventSourced for Account {
    const KIND: &'static str = "account";
    type State = u64;
    type Event = Deposited;
    type Commands = (Deposit, Abort);

    fn apply(cents: &mut u64, event: &Deposited) {
        *cents += event.cents;
    }

    fn settings(&self) -> EntitySettings {
        // Processes can be slow on a busy machine.
        EntitySettings::default().ask_timeout(secs(20))
    }
}

handler!(Account, Deposit, |_, deposit, _| {
    Self::persist(Deposited { cents: deposit.cents }).reply(|cents| *cents)
});

handler!(Account, Abort, |_, _, _| std::process::abort());

fn app(node: NodeBuilder) -> NodeBuilder {
    node.register(Account)
}

/// Deposits from several clients each take effect exactly once, whatever happens to the nodes.
async fn nothing_is_lost(stage: impl Stage) -> Result<(), AskError> {
    for client in 0..3 {
        let depositing = stage.clone();
        stage.spawn(async move {
            let account = format!("of client {client}");
            for cents in 1..=10 {
                let deposit = depositing.ask::<Account, _>(&account, Deposit { cents: 1 });
                assert_eq!(deposit.await.expect("taken"), cents);
                depositing.advance(millis(20)).await;
            }
        });
    }
    for node in 1..=stage.nodes() {
        stage.kill(node).await;
        assert_eq!(stage.ask::<Account, _>("one", Deposit { cents: 1 }).await?, u64::from(node));
        stage.restart(node);
        stage.advance(millis(500)).await;
    }
    stage.partition(&[1], &[2, 3]);
    assert_eq!(stage.ask::<Account, _>("one", Deposit { cents: 1 }).await?, 4);
    stage.heal();
    stage.freeze(2, millis(300));
    assert_eq!(stage.ask::<Account, _>("one", Deposit { cents: 1 }).await?, 5);
    stage.shut_down(3).await;
    assert_eq!(stage.ask::<Account, _>("one", Deposit { cents: 1 }).await?, 6);
    stage.clients(2, |stage, client| async move {
        // The client repeats this whatever the outcome.
        let _ = stage.ask::<Account, _>(&format!("busy {client}"), Deposit { cents: 1 }).await;
    });
    let grows = async || {
        let cents = stage.ask::<Account, _>("busy 1", Deposit { cents: 0 }).await;
        cents.is_ok_and(|cents| cents > 2)
    };
    stage.until("the second client deposits", secs(20), grows).await;
    Ok(())
}

#[sim_test(|node, _: &World| app(node), seeds = 2)]
async fn simulated(world: World) -> Result<(), AskError> {
    nothing_is_lost(world).await
}

#[process_test(app, nodes = 3)]
async fn on_processes(processes: Processes) -> Result<(), AskError> {
    nothing_is_lost(processes).await
}

/// A script on processes can fail: fully partitioned nodes accept no writes.
#[test]
#[should_panic(expected = "no node accepts the write")]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux can partition processes")]
fn a_script_on_processes_fails() {
    OnProcesses::new(app).shards(1).test("stage::a_script_on_processes_fails", cut_off);
}

#[test]
#[should_panic(expected = "ended: signal")]
fn a_node_that_died_by_itself_does_not_pass_for_killed() {
    let name = "stage::a_node_that_died_by_itself_does_not_pass_for_killed";
    OnProcesses::new(app).shards(1).test(name, async |processes: Processes| {
        processes.ask::<Account, _>("one", Deposit { cents: 1 }).await.expect("taken");
        let account = processes.client().entity::<Account>("one").expect("it is registered");
        // No node survives to reply.
        let _ = account.ask(Abort).timeout(secs(3)).await;
        for node in 1..=3 {
            processes.kill(node).await;
            processes.restart(node);
        }
    });
}

#[test]
fn a_test_on_processes_may_set_up_logging() {
    // Only in the node processes, because other tests share this one.
    if std::env::var_os(NODE_OF_A_TEST).is_some() {
        tracing_subscriber::fmt::init();
    }
    let name = "stage::a_test_on_processes_may_set_up_logging";
    OnProcesses::new(app).shards(1).test(name, async |_: Processes| ());
}

async fn cut_off(processes: Processes) -> Result<(), String> {
    processes.partition(&[1], &[2, 3]);
    processes.partition(&[2], &[3]);
    let asked = processes.client().entity::<Account>("one").map_err(|error| error.to_string())?;
    // Wait for the earlier leases to expire.
    processes.advance(secs(1)).await;
    match asked.ask(Deposit { cents: 1 }).timeout(secs(1)).await {
        Ok(_) => Ok(()),
        Err(_) => Err("no node accepts the write".into()),
    }
}

mod slow {
    use super::*;

    #[sim_test(|node, _: &World| app(node), seeds = 20)]
    #[ignore = "slow; .ci/full runs it"]
    async fn simulated(world: World) -> Result<(), AskError> {
        nothing_is_lost(world).await
    }
}
