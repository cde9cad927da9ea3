//! The demo: `cargo run --example billing`. It runs the application in `lib.rs` on three processes,
//! kills them under load, and checks that nothing was lost or done twice.

/// Returns an error with this message unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)*) => {
        if !$condition {
            return Err(format!($($message)*).into());
        }
    };
}

mod cluster;

use std::{cell::Cell, collections::BTreeSet, env, fs, path::Path, process, time::Duration};

use billing::{Account, AccountCommands, Invoice, Totals};
use cluster::Cluster;
use duractor::{
    Client, RequestId,
    workflow::{Run, Start},
};
use tokio::time::{Instant, sleep};

type Result<T, E = duractor::BoxError> = std::result::Result<T, E>;
/// The number of each started invoice, with its account.
type Invoices = Vec<(String, u64)>;

const ACCOUNTS: u64 = 12;
/// The time after which the demo gives up.
const TIMEOUT: Duration = Duration::from_secs(300);

fn main() {
    let result = match &env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => run_demo(),
        [role, number, seeds] if role == "node" => cluster::run_node(number, seeds),
        _ => Err("the demo takes no arguments".into()),
    };
    if let Err(error) = result {
        eprintln!("Failed: {error}");
        process::exit(1);
    }
}

#[tokio::main]
async fn run_demo() -> Result<()> {
    tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Err("the demo was interrupted".into()),
        () = sleep(TIMEOUT) => Err(format!("the demo did not finish in {TIMEOUT:?}").into()),
        result = demo() => result,
    }
}

async fn demo() -> Result<()> {
    let began = Instant::now();
    println!("Starting three nodes, each a process with its own data directory.");
    let mut cluster = Cluster::new()?;
    cluster.start().await?;
    let (client, load) = (cluster.client().await?, Load::default());
    let ((), invoices) = tokio::try_join!(load.run(&client), crash(&mut cluster, &client, &load))?;
    check(&client, load.rounds.get(), &invoices, &cluster.charges_file()).await?;
    println!("Passed in {:.1} s.", began.elapsed().as_secs_f64());
    Ok(())
}

/// Kills the leader and then all nodes, each time with writes and invoices in progress.
async fn crash(cluster: &mut Cluster, client: &Client, load: &Load) -> Result<Invoices> {
    println!("  {} writes to {ACCOUNTS} accounts are acknowledged.", load.wait(30).await);
    let mut invoices = start_invoices(cluster, 1, client).await?;

    let [old_leader, old_token, _] = cluster.draw(1).await?;
    println!("Killing node {old_leader}, the leader, with SIGKILL during writes and invoices.");
    let (killed, survivor) = (Instant::now(), old_leader % 3 + 1);
    cluster.kill(old_leader)?;
    // The first of these rounds may have been answered before the kill.
    load.wait(2).await;
    println!("  Every account accepts writes again within {} ms.", killed.elapsed().as_millis());
    let [leader, token, _] = cluster.draw(survivor).await?;
    ensure!(leader != old_leader && token > old_token, "the singleton actor did not move");
    println!("  Node {leader} is the leader, and the singleton actor has moved there.");
    println!("  {} writes are acknowledged.", load.wait(30).await);
    invoices.extend(start_invoices(cluster, survivor, client).await?);

    println!("Killing the other two nodes, and restarting all three.");
    (1..=3).try_for_each(|number| cluster.kill(number))?;
    cluster.start().await?;
    load.wait(30).await;
    println!("  The cluster has recovered. Checking the results.");
    load.is_stopped.set(true);
    Ok(invoices)
}

/// Starts an invoice for each account, with numbers that are drawn through this node. Returns while
/// the payment provider is handling their charges.
async fn start_invoices(cluster: &mut Cluster, node: u64, client: &Client) -> Result<Invoices> {
    let (mut invoices, mut starts) = (Vec::new(), Vec::new());
    for account in 0..ACCOUNTS {
        let [_, token, count] = cluster.draw(node).await?;
        let number = format!("{token}-{count}");
        let run = client.entity::<Run<Invoice>>(&number)?;
        let start = run.ask(Start(Invoice { account: account.to_string() }));
        starts.push(start.with_generated_request_id().timeout(TIMEOUT));
        invoices.push((number, account));
    }
    for is_new in client.ask_all(starts).await {
        ensure!(is_new?, "an invoice number was issued twice");
    }
    let has_all = |calls: String| invoices.iter().all(|it| calls.contains(&format!("{} ", it.0)));
    while !fs::read_to_string(cluster.charges_file()).is_ok_and(has_all) {
        sleep(Duration::from_millis(5)).await;
    }
    Ok(invoices)
}

/// Compares the accounts with the acknowledged writes, and the invoices with the provider's calls.
async fn check(client: &Client, used: u64, invoices: &Invoices, calls: &Path) -> Result<()> {
    let (mut billed, mut amounts) = ([0; ACCOUNTS as usize], Vec::new());
    for (number, account) in invoices {
        let cents = client.entity::<Run<Invoice>>(number)?.result().await??;
        billed[*account as usize] += cents;
        amounts.push((number, cents));
    }
    for (account, billed) in billed.into_iter().enumerate() {
        let ask = client.entity::<Account>(&account.to_string())?.get_totals();
        let totals = ask.with_generated_request_id().timeout(TIMEOUT).await?;
        let due = Totals { used, billed };
        ensure!(totals == due, "account {account} has {totals:?} instead of {due:?}");
    }
    println!("  All {} acknowledged writes took effect exactly once.", used * ACCOUNTS);

    // The provider charges once per idempotency key, so identical lines are one charge.
    let calls = fs::read_to_string(calls)?;
    let charges: BTreeSet<_> = calls.lines().collect();
    for (number, cents) in amounts {
        let count =
            charges.iter().filter(|it| it.starts_with(&format!("{number} {cents} "))).count();
        ensure!(count == 1, "invoice {number} was charged {count} times");
    }
    let (count, repeated) = (charges.len(), calls.lines().count() - charges.len());
    ensure!(count == invoices.len(), "the provider has a charge that matches no invoice");
    println!("  All {count} invoice workflows finished, each with one charge.");
    println!("  {repeated} interrupted charges were retried with the same idempotency key.");
    Ok(())
}

/// Continuous writes, in rounds. In each round, every account uses one cent.
#[derive(Default)]
struct Load {
    rounds: Cell<u64>,
    is_stopped: Cell<bool>,
}

impl Load {
    async fn run(&self, client: &Client) -> Result<()> {
        while !self.is_stopped.get() {
            let (round, mut writes) = (self.rounds.get() + 1, Vec::new());
            for account in 0..ACCOUNTS {
                // With a request id, the client retries through crashes and the write counts once.
                let id = RequestId::new(&format!("round-{round}"))?;
                let account = client.entity::<Account>(&account.to_string())?;
                writes.push(account.record_usage(1).request_id(id).timeout(TIMEOUT));
            }
            for (account, used) in client.ask_all(writes).await.into_iter().enumerate() {
                let used = used?;
                ensure!(used == round, "account {account} has {used} cents after {round} writes");
            }
            self.rounds.set(round);
        }
        Ok(())
    }

    /// Waits for this many more rounds, and returns the number of acknowledged writes.
    async fn wait(&self, rounds: u64) -> u64 {
        let goal = self.rounds.get() + rounds;
        while self.rounds.get() < goal {
            sleep(Duration::from_millis(5)).await;
        }
        self.rounds.get() * ACCOUNTS
    }
}
