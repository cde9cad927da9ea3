//! The demo with one server, which is killed and restarted in the same directory.

use serde_json::Value;
use tokio::time::Instant;

use super::{
    Options,
    load::{Outcome, Work, between_kills},
    nodes, reporting,
};
use crate::Result;

pub(super) async fn run(options: &Options) -> Result<Outcome> {
    let mut nodes = nodes::prepare(options)?;
    nodes::start(&mut nodes).await?;
    println!("  server started, data in {}", nodes.dir.path().display());

    let (start, work, mut back) = (Instant::now(), Work::new(nodes.client(), options), Vec::new());
    let mut kill = async |when: String| -> Result {
        let start = Instant::now();
        nodes[0].kill().await?;
        nodes[0].start().await?;
        nodes.client().get::<Value>("/health").await?;
        back.push(start.elapsed());
        println!(
            "  SIGKILL after {when}: responding again after {} ms",
            start.elapsed().as_millis()
        );
        Ok(())
    };
    let between = between_kills(options);
    let kills = async {
        for count in 1..=options.kills {
            work.wait_completed(between).await?;
            kill(format!("{} requests", count * between)).await?;
        }
        Ok(())
    };
    tokio::try_join!(kills, work.run(options.clients))?;
    let (took, sent) = (start.elapsed(), work.client.attempts.borrow().sent);

    // Kill the server once more, so that nothing that is checked can come from its memory.
    kill("the last request, so that the check reads from disk".into()).await?;
    let mut found = work.check(&work.client, options.clients, false).await?;
    reporting::check(options, work.done.take(), &mut found).await?;
    Ok(Outcome { sent, acknowledged: work.acknowledged(), took, back, found })
}
