//! `instructions`: the instructions of a command, counted by callgrind in a simulation.

use std::{fs, hint::black_box};

use duractor::RequestId;
use duractor_testkit::{
    network::NetConfig,
    sim::{Sim, World},
};
use futures_util::future::join_all;

use crate::{
    cli::Instructions,
    entity::{Note, Notes},
    load::payload,
    prelude::*,
};

/// The cases, in the order in which they are counted.
const CASES: [&str; 5] = ["one node", "owner", "routed", "new entity", "stored entity"];
const ENTITIES: usize = 2_048;
const CALLERS: usize = 64;
const EVENT_BYTES: usize = 32;
const IDLE: Duration = Duration::from_secs(10);

pub(crate) async fn run(run: &Run, args: &Instructions) -> Result {
    let out = args.profiles.clone().map_or_else(|| run.new_dir(), Ok)?.join("callgrind");
    let mut valgrind = tokio::process::Command::new("valgrind");
    valgrind.args(["--quiet", "--tool=callgrind", "--zero-before=*::begin_count"]);
    valgrind
        .args(["--dump-before=*::end_count", &format!("--callgrind-out-file={}", out.display())]);
    valgrind.arg(std::env::current_exe()?).args(["child", "instructions"]).kill_on_drop(true);
    let status = run.busy("counting", valgrind.status()).await;
    if !status.map_err(|error| format!("cannot run valgrind: {error}"))?.success() {
        return Err("the count has failed".into());
    }
    let mut exceeded = Vec::new();
    for (at, case) in CASES.into_iter().enumerate() {
        let profile = fs::read_to_string(out.with_extension((at + 1).to_string()))?;
        let total = profile.lines().find_map(|line| line.strip_prefix("totals: "));
        let count = total.ok_or("the profile has no total")?.parse::<usize>()? / ENTITIES;
        run.print_counts(&Row::new("instructions").with("case", case).with("per_command", count))?;
        exceeded.extend(args.at_most.get(at).filter(|limit| count > **limit).map(|_| case));
    }
    match exceeded.is_empty() {
        true => Ok(()),
        false => Err(format!("these cases exceed their limits: {}", exceeded.join(", ")).into()),
    }
}

// Callgrind finds these two by their names. Equal bodies would be merged.
#[inline(never)]
fn begin_count() {
    black_box(1);
}

#[inline(never)]
fn end_count() {
    black_box(2);
}

/// Runs the cases.
pub(crate) fn child() -> Result {
    let settings = EntitySettings::default().idle_timeout(IDLE);
    let network = NetConfig { delay_us: (500, 500), jitter_us: 0, ..NetConfig::default() };
    let sim = Sim::new(move |node, _: &World| node.register(Notes { settings: settings.clone() }));
    let sim = sim.shards(1).network(network).config("log.segment_bytes", 8 << 20);
    for nodes in [1, 3] {
        let outcome = sim.clone().nodes(nodes).run(1, async |world: World| {
            cases(&world).await.unwrap_or_else(|error| world.fail(error.to_string()));
        });
        outcome.violation.map_or(Ok(()), Err)?;
    }
    Ok(())
}

async fn cases(world: &World) -> Result {
    #[cfg(feature = "planted")]
    duractor_journal::buggify::end();
    // The leadership settles.
    world.advance(Duration::from_secs(3)).await;
    let first = world.node(1).ok_or("the node is down")?.entity::<Notes>("0")?;
    let owner = first.owner().map_or(1, |it| it.0);
    let other = owner % world.nodes() + 1;
    for node in [owner, other] {
        send(world, (node, "hot"), false).await?;
    }
    send(world, (owner, "hot"), true).await?;
    if world.nodes() > 1 {
        send(world, (other, "hot"), true).await?;
        send(world, (owner, "new"), true).await?;
        world.advance(3 * IDLE).await;
        send(world, (owner, "new"), true).await?;
    }
    Ok(())
}

/// Sends one command with a request id to each entity with this prefix.
async fn send(world: &World, (node, prefix): (u32, &str), is_counted: bool) -> Result {
    let (node, mut rng) = (world.node(node).ok_or("the node is down")?, world.rng());
    let command = |key| -> Result<_> {
        let id = RequestId::new(&format!("{:016x}{:016x}", rng.next_u64(), rng.next_u64()))?;
        Ok((node.entity::<Notes>(&format!("{prefix}-{key}"))?, id))
    };
    let commands = (0..ENTITIES).map(command).collect::<Result<Vec<_>>>()?;
    let data = payload(EVENT_BYTES);
    let call = async |commands: &[(EntityRef<Notes>, RequestId)]| -> Result {
        for (entity, id) in commands {
            entity.ask(Note { data: data.clone(), times: 1 }).request_id(id.clone()).await?;
        }
        Ok(())
    };
    is_counted.then(begin_count);
    let results = join_all(commands.chunks(ENTITIES / CALLERS).map(call)).await;
    is_counted.then(end_count);
    results.into_iter().collect()
}
