//! `backlog`: calls that wait for a service that is down.

use duractor::activity::ActivitySettings;

use crate::{
    cli::Backlog,
    cluster::caller::Caller,
    entity::{Count, Note},
    prelude::*,
};

/// The limit on entities in memory, and the number of calls before the measurement starts.
const ACTIVE: usize = 2_000;
const CALLERS: usize = 256;

pub(crate) async fn run(run: &Run, args: &Backlog) -> Result {
    let dir = run.new_dir()?;
    let settings = ActivitySettings::default().shutdown_grace(Duration::ZERO);
    let node = Node::builder(&dir)
        .register(Caller(EntitySettings::default().active_limit(ACTIVE)))
        .activity(settings, |_: Count, _| std::future::pending())
        .start()
        .await?;
    let call = async |key: usize| {
        let note = Note { data: Bytes::new(), times: 1 };
        let caller = node.entity::<Caller>(&key.to_string())?;
        caller.ask(note).timeout(Duration::from_secs(60)).await.map(drop)
    };
    let calls = |keys| stream::iter(keys).map(&call).buffer_unordered(CALLERS).try_collect::<()>();
    let probe = run.probe(0).await?;
    calls(0..ACTIVE).await?;
    let before = system::rss_bytes()?;
    let began = Instant::now();
    run.busy("backlog", calls(ACTIVE..ACTIVE + args.calls)).await?;
    let rate = args.calls as f64 / began.elapsed().as_secs_f64();
    let after = system::rss_bytes()?;
    let row = Row::new("backlog")
        .with("calls", args.calls)
        .with("active", node.active_entity_count::<Caller>()?)
        .number("calls_per_s", rate)
        .number("bytes_per_call", after.saturating_sub(before) as f64 / args.calls as f64)
        .number("rss_mib", after as f64 / f64::from(1 << 20));
    node.shutdown().await;
    std::fs::remove_dir_all(&dir)?;
    run.print(row, rate, probe)
}
