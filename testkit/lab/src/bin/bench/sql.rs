//! `sql`: the cost of `duractor sql`, and how small jobs grow with the other data.

use std::process::Stdio;

use duractor::tenant::Tenant;
use tokio::process::Command;
use wallets::{Wallet, WalletCommands};

use crate::{
    entity::{self, Note, Notes},
    in_process,
    prelude::*,
};

const TOKEN: &str = "the-benchmark-token";
const ROUNDS: usize = 5;
const LOADED_ROUNDS: usize = 3;
/// How long the rate of commands is measured before and after a query.
const QUIET: Duration = Duration::from_secs(4);
const SMALL_KIND: usize = 100;
const QUERY: [&str; 2] = ["sql", "SELECT key, balance FROM wallet WHERE balance < 0"];
const EXPORT: [&str; 3] = ["export", "--kind", "wallet"];
/// The commands whose results do not grow with the number of wallets.
const SMALL_JOBS: [(&str, &[&str]); 5] = [
    ("one_key", &["sql", "SELECT * FROM wallet WHERE tenant = 'shop-7' AND key = 'w1'"]),
    ("one_key_in_all_tenants", &["sql", "SELECT * FROM wallet WHERE key = 'w1'"]),
    ("small_kind", &["sql", "SELECT count(*) FROM notes"]),
    ("small_kind_keys", &["entities", "keys", "notes", "--all"]),
    ("small_kind_export", &["export", "--kind", "notes"]),
];

pub(crate) async fn run(run: &Run, args: &cli::Sql) -> Result {
    let (configs, mut admins, mut servers) =
        (in_process::configs(&run.new_dir()?, 3)?, vec![], vec![]);
    for mut config in configs.iter().cloned() {
        (config.admin.listen, config.admin.token) = ("127.0.0.1:0".into(), TOKEN.into());
        let admin = Admin::new(config)?;
        servers.extend(admin.listen().await?);
        admins.push(admin);
    }
    let register = |node| wallets::register(node).register(Notes::for_callers(args.callers));
    let nodes = in_process::start_with(&configs, register).await?;
    admins.iter().zip(&nodes).for_each(|(admin, node)| admin.attach(node));
    let cli = Cli { path: &args.cli, at: servers[0] };
    let row = run.busy("sql", measure(&nodes[0], &cli, args)).await;
    futures_util::future::join_all(nodes.iter().map(Node::kill)).await;
    run.print_counts(&row?)
}

struct Cli<'a> {
    path: &'a Path,
    at: SocketAddr,
}

impl Cli<'_> {
    /// Runs the program, and returns its duration in milliseconds.
    async fn time(&self, arguments: &[&str]) -> Result<f64> {
        let mut command = Command::new(self.path);
        command.args(arguments).env("DURACTOR_AT", self.at.to_string());
        command.env("DURACTOR_ADMIN_TOKEN", TOKEN).stdout(Stdio::null()).stderr(Stdio::piped());
        let began = Instant::now();
        let output = command.kill_on_drop(true).spawn()?.wait_with_output().await?;
        match output.status.success() {
            true => Ok(began.elapsed().as_secs_f64() * 1e3),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned().into()),
        }
    }

    async fn median(&self, arguments: &[&str]) -> Result<f64> {
        let mut times = Vec::new();
        for _ in 0..ROUNDS {
            times.push(self.time(arguments).await?);
        }
        times.sort_by(f64::total_cmp);
        Ok(times[ROUNDS / 2])
    }
}

async fn measure(node: &Node, cli: &Cli<'_>, args: &cli::Sql) -> Result<Row> {
    for notes in entity::activate(node, SMALL_KIND).await?.iter() {
        notes.ask(Note { data: Bytes::new(), times: 1 }).await?;
    }
    let (all, mut before) = (args.entities as u64, Vec::new());
    wallets::populate(node, 0..all / 10).await?;
    for (_, job) in SMALL_JOBS {
        before.push(cli.median(job).await?);
    }
    wallets::populate(node, all / 10..all).await?;
    let mut row = Row::new("sql").with("entities", all);
    for ((name, job), before) in SMALL_JOBS.into_iter().zip(before) {
        let after = cli.median(job).await?;
        row = row
            .number(&format!("{name}_ms"), after)
            .number(&format!("{name}_growth"), after / before);
    }
    let (query, export) = (cli.median(&QUERY).await?, cli.median(&EXPORT).await?);
    row = row.number("query_ms", query).number("query_over_export", query / export);

    let (done, mut callers) = (Arc::new(AtomicU64::new(0)), JoinSet::<Result>::new());
    let shop = node.tenant(Tenant::new("load")?);
    for caller in 0..args.callers {
        let (wallet, done) = (shop.entity::<Wallet>(&caller.to_string())?, done.clone());
        callers.spawn(async move {
            loop {
                wallet.deposit(1).await?;
                done.fetch_add(1, Relaxed);
            }
        });
    }
    let (mut ratios, mut loaded) = (Vec::new(), Vec::new());
    let rate = async |during: Option<&[&str]>| -> Result<(f64, f64)> {
        let (start, began) = (done.load(Relaxed), Instant::now());
        match during {
            Some(query) => drop(cli.time(query).await?),
            None => sleep(QUIET).await,
        }
        let ms = began.elapsed().as_secs_f64() * 1e3;
        Ok(((done.load(Relaxed) - start) as f64 / ms, ms))
    };
    for _ in 0..LOADED_ROUNDS {
        let (before, (during, ms)) = (rate(None).await?.0, rate(Some(&QUERY)).await?);
        ratios.push(2.0 * during / (before + rate(None).await?.0));
        loaded.push(ms);
    }
    if let Some(ended) = callers.try_join_next() {
        ended??;
    }
    [&mut ratios, &mut loaded].into_iter().for_each(|all| all.sort_by(f64::total_cmp));
    let middle = LOADED_ROUNDS / 2;
    Ok(row.number("loaded_query_ms", loaded[middle]).number("rate_kept", ratios[middle]))
}
