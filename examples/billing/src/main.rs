//! The demo: `cargo run -p billing`. It runs the application in `lib.rs` on three processes, kills
//! them under load, and checks that nothing was lost or done twice.

/// Returns an error with this message unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)*) => {
        if !$condition {
            return Err(format!($($message)*).into());
        }
    };
}

mod cluster;

use std::{
    collections::BTreeSet,
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use billing::{Account, GetTotals, Invoice, Totals, Use};
use cluster::{Cluster, Drawn};
use duractor::{
    Client, RequestId,
    workflow::{Run, Start},
};
use tokio::{
    signal::ctrl_c,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

type Result<T> = std::result::Result<T, duractor::BoxError>;

const ACCOUNTS: usize = 12;
/// The time after which the demo gives up.
const TIMEOUT: Duration = Duration::from_secs(180);

fn main() -> ExitCode {
    let result = match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => run_demo(),
        [role, number, seeds] if role == "node" => cluster::run_node(number, seeds),
        _ => Err("the demo takes no arguments".into()),
    };
    result
        .inspect_err(|error| eprintln!("FAILED: {error}"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

#[tokio::main]
async fn run_demo() -> Result<()> {
    tokio::select! {
        biased;
        _ = ctrl_c() => Err("interrupted".into()),
        result = timeout(TIMEOUT, demo()) => result.map_err(|_| format!("not finished after {TIMEOUT:?}"))?,
    }
}

async fn demo() -> Result<()> {
    let began = Instant::now();
    println!("Starting three nodes, each a process with its own data directory.");
    let mut cluster = Cluster::new()?;
    cluster.start().await?;
    let client = cluster.client().await?;
    let mut load = Load::start(&client);
    let writes = load.wait_for_writes().await?;
    let mut invoices = start_invoices(&mut cluster, &client).await?;
    println!(
        "  {ACCOUNTS} accounts have {writes} acknowledged writes, and their invoices are running."
    );

    let old = cluster.draw().await?;
    println!("Killing node {}, the leader, with SIGKILL.", old.leader);
    load.take_longest_wait();
    cluster.kill(old.leader)?;
    let writes = load.wait_for_writes().await?;
    println!("  {writes} more writes. The slowest took {} ms.", load.take_longest_wait());
    let new = cluster.draw().await?;
    ensure!(new.leader != old.leader && new.token > old.token, "the singleton did not move");
    println!("  Node {} is the leader, and the singleton actor has moved there.", new.leader);
    invoices.extend(start_invoices(&mut cluster, &client).await?);

    println!("Killing the other two nodes, and restarting all three.");
    (1..=3).try_for_each(|number| cluster.kill(number))?;
    cluster.start().await?;
    let writes = load.wait_for_writes().await?;
    println!("  {writes} more writes. The slowest took {} ms.", load.take_longest_wait());

    println!("Checking.");
    check(&cluster, &client, load.stop().await?, &invoices).await?;
    println!("Passed in {:.1} s.", began.elapsed().as_secs_f64());
    Ok(())
}

/// Starts an invoice for each account, and returns the accounts' indexes and the invoice numbers.
async fn start_invoices(cluster: &mut Cluster, client: &Client) -> Result<Vec<(usize, String)>> {
    let mut invoices = Vec::new();
    for index in 0..ACCOUNTS {
        let Drawn { token, count, .. } = cluster.draw().await?;
        let number = format!("{token}-{count}");
        let start = Start(Invoice { account: index.to_string() });
        let ask = client.entity::<Run<Invoice>>(&number)?.ask(start);
        let is_new = ask.with_generated_request_id().timeout(TIMEOUT).await?;
        ensure!(is_new, "invoice number {number} was issued twice");
        invoices.push((index, number));
    }
    Ok(invoices)
}

/// Compares the accounts with the acknowledged writes, and the invoices with the provider's file.
async fn check(
    cluster: &Cluster,
    client: &Client,
    writes: [u64; ACCOUNTS],
    invoices: &[(usize, String)],
) -> Result<()> {
    let (mut billed, mut expected) = ([0; ACCOUNTS], Vec::new());
    for (index, number) in invoices {
        let cents = client.entity::<Run<Invoice>>(number)?.result().await??;
        billed[*index] += cents;
        expected.push(format!("{number} {cents}"));
    }
    for index in 0..ACCOUNTS {
        let due = Totals { used: writes[index], billed: billed[index], paid: billed[index] };
        let ask = client.entity::<Account>(&index.to_string())?.ask(GetTotals);
        let totals = ask.with_generated_request_id().timeout(TIMEOUT).await?;
        ensure!(totals == due, "account {index} has {totals:?} instead of {due:?}");
    }
    println!("  All {} acknowledged writes took effect exactly once.", writes.iter().sum::<u64>());

    // The provider charges once per idempotency key, so identical lines are one charge.
    let calls = cluster.charges()?;
    let distinct: BTreeSet<_> = calls.lines().collect();
    let charges: Vec<_> =
        distinct.iter().filter_map(|call| Some(call.rsplit_once(' ')?.0)).collect();
    expected.sort();
    ensure!(charges == expected, "the charges are {charges:?} instead of {expected:?}");
    println!("  All {} invoices finished, each with one charge.", invoices.len());
    let repeated = calls.lines().count() - distinct.len();
    println!(
        "  {repeated} interrupted calls to the provider were repeated with the same idempotency key."
    );
    Ok(())
}

/// One customer for each account, who writes without a pause.
struct Load {
    customers: JoinSet<Result<()>>,
    progress: Arc<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The acknowledged writes of each account.
    writes: [AtomicU64; ACCOUNTS],
    longest_wait_ms: AtomicU64,
    is_stopped: AtomicBool,
}

impl Progress {
    fn writes(&self) -> [u64; ACCOUNTS] {
        self.writes.each_ref().map(|writes| writes.load(Relaxed))
    }
}

/// Uses one cent at a time, and checks each reply.
async fn customer(client: Client, index: usize, progress: Arc<Progress>) -> Result<()> {
    let account = client.entity::<Account>(&index.to_string())?;
    while !progress.is_stopped.load(Relaxed) {
        let (write, sent) = (progress.writes[index].load(Relaxed) + 1, Instant::now());
        // With a request id, the client retries through any crash, and the write counts once.
        let id = RequestId::new(&format!("use-{write}"))?;
        let used = account.ask(Use(1)).request_id(id).timeout(TIMEOUT).await?;
        ensure!(used == write, "account {index} has used {used} cents after {write} writes");
        progress.writes[index].store(write, Relaxed);
        progress.longest_wait_ms.fetch_max(sent.elapsed().as_millis().try_into()?, Relaxed);
    }
    Ok(())
}

impl Load {
    fn start(client: &Client) -> Self {
        let progress = Arc::<Progress>::default();
        let customers =
            (0..ACCOUNTS).map(|index| customer(client.clone(), index, progress.clone()));
        Self { customers: customers.collect(), progress }
    }

    /// Waits until every account has 100 more writes, and returns the number of new writes.
    async fn wait_for_writes(&mut self) -> Result<u64> {
        let before = self.progress.writes();
        loop {
            if let Some(failed) = self.customers.try_join_next() {
                failed??;
            }
            let new = self.progress.writes().into_iter().zip(before).map(|(now, then)| now - then);
            if new.clone().all(|writes| writes >= 100) {
                return Ok(new.sum());
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns the milliseconds that the slowest write since the last call took.
    fn take_longest_wait(&self) -> u64 {
        self.progress.longest_wait_ms.swap(0, Relaxed)
    }

    /// Lets each customer finish its last write, and returns the writes of each account.
    async fn stop(self) -> Result<[u64; ACCOUNTS]> {
        self.progress.is_stopped.store(true, Relaxed);
        self.customers.join_all().await.into_iter().collect::<Result<()>>()?;
        Ok(self.progress.writes())
    }
}
