//! `ask`: commands to entities, and their replies.

use crate::{
    append::{Measured, call},
    entity::{self, Note},
    load::payload,
    prelude::*,
};

/// Callers that each send one command at a time.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Load {
    pub callers: usize,
    pub entities: usize,
    pub seconds: f64,
    /// Size of the event that each command persists, or `None` for reads.
    pub bytes: Option<usize>,
}

impl Load {
    /// Activates all entities, then sends commands for the configured time.
    pub(crate) async fn run(&self, node: &Node) -> Result<Measured> {
        let entities = entity::activate(node, self.entities).await?;
        let note = self.bytes.map(|bytes| Note { data: payload(bytes), times: 1 });
        call(&entities, self.callers, self.seconds, note).await
    }
}

pub(crate) async fn run(run: &Run, args: &Ask) -> Result {
    for &callers in &args.callers {
        let dir = run.new_dir()?;
        let before = run.probe(0).await?;
        let settings = EntitySettings::default().mailbox(callers.max(1024));
        let node = entity::start(&dir, settings).await?;
        let load = Load { callers, entities: args.entities, seconds: args.seconds, bytes: None };
        let time = Duration::from_secs_f64(args.seconds);
        let work = load.run(&node);
        let measured = run.timed(&format!("ask, {callers} callers"), time, work).await?;
        node.shutdown().await;
        let probe = before.and(run.probe(0).await?);
        std::fs::remove_dir_all(&dir)?;
        let asks_per_s = measured.calls.count as f64 / args.seconds;
        let row = Row::new("ask")
            .with("callers", callers)
            .with("entities", args.entities)
            .number("asks_per_s", asks_per_s)
            .number("p50_us", measured.calls.p50_us)
            .number("p99_us", measured.calls.p99_us)
            .number("cpu_us", measured.cpu_us(1));
        run.print(row, asks_per_s, probe)?;
    }
    Ok(())
}
