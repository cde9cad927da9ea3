//! `requests`: the cost of the request ids that an entity remembers.

use duractor::RequestId;

use crate::{
    cli::Requests,
    entity::{self, Note, Notes},
    load::payload,
    prelude::*,
};

const CALLERS: u64 = 256;
const EVENT_BYTES: usize = 16;
/// The number of times that the two entities take turns.
const ROUNDS: u64 = 5;

pub(crate) async fn run(run: &Run, args: &Requests) -> Result {
    let dir = run.new_dir()?;
    let node = entity::start(&dir, EntitySettings::default().snapshot_every(1000)).await?;
    let (next, commands) = (Arc::new(AtomicU64::new(0)), args.commands as u64);
    let send = async |key: &str, count| send(&node, key, &next, (count, !args.without_ids)).await;
    let mut remembered = 0;
    for ids in args.ids.iter().map(|ids| *ids as u64) {
        run.busy("requests", send("old", ids.saturating_sub(remembered))).await?;
        let rss = system::rss_bytes()?;
        let (mut old, mut new) = (0.0, 0.0);
        for round in 0..ROUNDS {
            old += send("old", commands).await?;
            new += send(&format!("new-{ids}-{round}"), commands).await?;
        }
        remembered = ids.max(remembered) + ROUNDS * commands;
        let rate = (ROUNDS * commands) as f64 / old;
        let row = Row::new("requests")
            .with("ids", ids)
            .number("commands_per_s", rate)
            .number("over_new_entity", new / old)
            .number("rss_mib", rss as f64 / f64::from(1 << 20));
        run.print(row, rate, run.probe(EVENT_BYTES).await?)?;
    }
    node.shutdown().await;
    Ok(std::fs::remove_dir_all(&dir)?)
}

/// Sends commands to one entity, and returns the seconds taken.
async fn send(
    node: &Node,
    key: &str,
    next: &Arc<AtomicU64>,
    (count, has_ids): (u64, bool),
) -> Result<f64> {
    let (began, mut callers) = (Instant::now(), JoinSet::<Result>::new());
    for caller in 0..CALLERS {
        let (entity, next, data) = (node.entity::<Notes>(key)?, next.clone(), payload(EVENT_BYTES));
        callers.spawn(async move {
            for _ in (caller..count).step_by(CALLERS as usize) {
                let ask = entity.ask(Note { data: data.clone(), times: 1 });
                let id = RequestId::new(&format!("{:032x}", next.fetch_add(1, Relaxed)))?;
                if has_ids { ask.request_id(id) } else { ask }.await?;
            }
            Ok(())
        });
    }
    callers.join_all().await.into_iter().collect::<Result>()?;
    Ok(began.elapsed().as_secs_f64())
}
