//! `chats`: the cost of asks, unstored state and live output, and the accuracy of flow control.

use duractor::{
    activity::{ActivityError, ActivitySettings, Attempt, Finished, Limit, with_state},
    entities::Answered,
    prelude::*,
    watch::{Live, Subscription},
};
use futures_util::future::try_join_all;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::{cli::Chats, in_process, prelude::*};

const NODES: u32 = 3;
const ROUNDS: usize = 5;
const ANSWERS: usize = 50;
const TOKEN: &str = "word";
const CALL: Duration = Duration::from_millis(100);
const CALLS_PER_ENTITY: usize = 100;

#[derive(Event)]
struct Said(String);

/// Emits this many tokens, or takes the time of a [`CALL`] if there are none.
#[derive(Command)]
#[command(reply = String)]
struct Complete {
    tokens: usize,
    emits: bool,
}

struct Chat;

#[entity(kind = "chat")]
impl Chat {
    fn apply(count: &mut u64, _: &Said) {
        *count += 1;
    }

    #[command]
    fn read(count: &u64) -> u64 {
        *count
    }

    #[command]
    fn admit(#[unstored] count: &mut u64) -> u64 {
        *count += 1;
        *count
    }

    #[command]
    fn write() -> Effect<Self, u64> {
        Self::persist(Said(TOKEN.into())).reply(|count| *count)
    }

    #[command]
    fn post(wallet: String) -> Effect<Self, u64> {
        Effect::ask::<Self, _, _>(wallet, Write)
    }

    #[handle]
    fn paid(_: Answered<Post, Write>) -> Effect<Self, u64> {
        Self::persist(Said(TOKEN.into())).reply(|count| *count)
    }

    #[command]
    fn start(calls: usize, tokens: usize, emits: bool) -> Effect<Self, ()> {
        (0..calls).fold(Effect::reply(()), |effect, _| effect.call(Complete { tokens, emits }))
    }

    #[handle]
    fn completed(done: Finished<Complete>) -> Effect<Self, ()> {
        Self::persist(Said(done.result.unwrap_or_default())).no_reply()
    }
}

/// When an attempt has begun, and whether it was the default tenant's.
type Begun = (Instant, bool);

async fn complete(
    begun: UnboundedSender<Begun>,
    input: Complete,
    attempt: Attempt,
) -> Result<String, ActivityError> {
    let _ = begun.send((Instant::now(), attempt.entity().tenant().is_none()));
    if input.tokens == 0 {
        sleep(CALL).await;
    }
    for _ in (0..input.tokens).filter(|_| input.emits) {
        attempt.emit(Said(TOKEN.into()))?;
        tokio::task::yield_now().await;
    }
    Ok(TOKEN.repeat(input.tokens))
}

pub(crate) async fn run(run: &Run, args: &Chats) -> Result {
    let plain = ActivitySettings::default();
    let row = on_cluster(run, plain, async |nodes, dir, _| {
        let row = Row::new("chats").with("entities", args.entities).with("tokens", args.tokens);
        let logged = async |emits| log_bytes(nodes, dir, args.tokens, emits).await;
        let row = row.number("log_bytes_over_silent", logged(true).await? / logged(false).await?);
        let (mut unstored, mut asks) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            let wallet = |chat: &EntityRef<Chat>| format!("wallet-{}", chat.id().key());
            let reads = rate(nodes, args, async |chat| chat.read().await).await?;
            unstored.push(rate(nodes, args, async |chat| chat.admit().await).await? / reads);
            let writes = rate(nodes, args, async |chat| chat.write().await).await?;
            asks.push(
                rate(nodes, args, async |chat| chat.post(wallet(chat)).await).await? / writes,
            );
        }
        Ok(row
            .number("unstored_over_reads", median(unstored))
            .number("asks_over_writes", median(asks)))
    });
    let mut row = row.await?.with("backlog", args.backlog);
    let limited = plain.limit(Limit::default().concurrency(16));
    for (name, settings) in [("quiet_wait", plain.concurrency(16)), ("with_limit", limited)] {
        let wait = async |nodes: &[Node], _: &Path, begun| quiet_wait(nodes, args, begun).await;
        row = row.number(name, on_cluster(run, settings, wait).await?);
    }
    let limited = plain.limit(Limit::default().rate(args.rate as u32, Duration::from_secs(1)));
    let reached = on_cluster(run, limited, async |nodes, _, mut begun| {
        let count = (args.rate as f64 * args.seconds * 10.0) as usize;
        enqueue(nodes, count + 1).await?;
        let mut starts = Vec::new();
        while starts.len() <= count {
            starts.push(begun.recv().await.ok_or("the nodes have stopped")?.0);
        }
        Ok(count as f64 / (starts[count] - starts[0]).as_secs_f64() / args.rate as f64)
    });
    run.print_counts(&row.with("limit", args.rate).number("rate_over_limit", reached.await?))
}

/// Takes a measurement on a new cluster, whose first node has this directory.
async fn on_cluster<T>(
    run: &Run,
    settings: ActivitySettings,
    measure: impl AsyncFnOnce(&[Node], &Path, UnboundedReceiver<Begun>) -> Result<T>,
) -> Result<T> {
    let (configs, (sender, begun)) =
        (in_process::configs(&run.new_dir()?, NODES)?, unbounded_channel());
    let activity = || with_state(sender.clone(), complete);
    let register = |node: NodeBuilder| node.register(Chat).activity(settings, activity());
    let nodes = in_process::start_with(&configs, register).await?;
    let result = run.busy("chats", measure(&nodes, &configs[0].node.data_dir, begun)).await;
    futures_util::future::join_all(nodes.iter().map(Node::kill)).await;
    result
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Returns the commands per second of callers on all nodes, each of which has its own entities.
async fn rate(
    nodes: &[Node],
    args: &Chats,
    send: impl AsyncFn(&EntityRef<Chat>) -> Result<u64, AskError>,
) -> Result<f64> {
    let began = Instant::now();
    let call = async |caller: usize| -> Result<usize> {
        let keys = (caller..args.entities).step_by(args.callers).cycle();
        let mut count = 0;
        for key in keys.take_while(|_| began.elapsed().as_secs_f64() < args.seconds) {
            send(&nodes[caller % nodes.len()].entity(&key.to_string())?).await?;
            count += 1;
        }
        Ok(count)
    };
    let counts = try_join_all((0..args.callers).map(call)).await?;
    Ok(counts.into_iter().sum::<usize>() as f64 / began.elapsed().as_secs_f64())
}

/// Returns how much a node's log grows for some answers, each of which has a subscriber.
async fn log_bytes(nodes: &[Node], dir: &Path, tokens: usize, emits: bool) -> Result<f64> {
    // Segments are allocated in advance, and filled with zeros.
    let used = || -> Result<usize> {
        let files = std::fs::read_dir(dir.join("log"))?.flatten();
        let files = files.filter_map(|file| std::fs::read(file.path()).ok());
        Ok(files.filter_map(|bytes| bytes.iter().rposition(|byte| *byte != 0)).sum())
    };
    let before = used()?;
    for answer in 0..ANSWERS {
        let chat = nodes[0].entity::<Chat>(&format!("{}-{answer}", u8::from(emits)))?;
        let mut output = Subscription::<Said>::to(&chat).await?;
        chat.start(1, tokens, emits).await?;
        while emits && !matches!(output.try_next().await?, Some(Live::Ended { .. }) | None) {}
        while chat.read().await? == 0 {}
    }
    Ok((used()? - before) as f64)
}

/// Makes at least this many calls in the default tenant.
async fn enqueue(nodes: &[Node], calls: usize) -> Result {
    let start = async |key: usize| -> Result {
        let chat = nodes[key % nodes.len()].entity::<Chat>(&key.to_string())?;
        Ok(chat.start(CALLS_PER_ENTITY, 0, false).await?)
    };
    stream::iter(0..calls.div_ceil(CALLS_PER_ENTITY)).map(start).buffered(8).try_collect().await
}

/// Returns the longest time from another tenant's command to its call's start, in [`CALL`]s.
async fn quiet_wait(
    nodes: &[Node],
    args: &Chats,
    mut begun: UnboundedReceiver<Begun>,
) -> Result<f64> {
    enqueue(nodes, args.backlog).await?;
    let mut longest = Duration::ZERO;
    for key in 0..20 {
        let chat = nodes[0]
            .tenant(duractor::tenant::Tenant::new("quiet")?)
            .entity::<Chat>(&key.to_string())?;
        let sent = Instant::now();
        chat.start(1, 0, false).await?;
        while let Some((at, is_loud)) = begun.recv().await {
            if !is_loud {
                longest = longest.max(at - sent);
                break;
            }
        }
    }
    Ok(longest.div_duration_f64(CALL))
}
