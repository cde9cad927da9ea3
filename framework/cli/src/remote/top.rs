//! `top`: the busiest, slowest and most failing entities, commands, kinds and tenants.

use duractor_admin::api::{Machine, PerNode, Top};

use super::{Remote, machines::show_oddities, note_unreachable};
use crate::{
    client::Route,
    describe,
    failure::Result,
    output::{Output, row},
    text::{micros, optional},
};

impl Remote<'_> {
    pub(crate) async fn top(&self, limit: Option<usize>) -> Result {
        self.show(Route::api("cluster/top").query("limit", limit), show_top).await?;
        // A slow machine can explain slow commands. `machines` reports a failure of this route.
        if !self.out.json
            && let Ok(reply) =
                self.client.get::<PerNode<Machine>>(Route::api("cluster/machines")).await
        {
            show_oddities(self.out, &reply.value.nodes);
        }
        Ok(())
    }
}

fn show_top(out: &Output, top: &Top) {
    out.line(format!("{:.1} commands/s in the last 10 to 20 seconds", top.commands_per_s));
    for subject in ["entity", "command", "kind", "tenant"].iter().filter(|_| !top.rows.is_empty()) {
        let rows =
            top.rows.iter().filter(|it| describe::subject(&it.subject).0 == *subject).map(|it| {
                let failed =
                    it.failure.as_ref().map(|why| format!("{:.2} ({why})", it.failed_per_s));
                let (_, name) = describe::subject(&it.subject);
                let rate = format!("{:.2}", it.per_s);
                row![name, rate, micros(it.mean_us), micros(it.max_us), optional(failed)]
            });
        out.line("");
        out.table([&subject.to_uppercase(), "COMMANDS/S", "MEAN", "SLOWEST", "FAILED/S"], rows, "");
    }
    note_unreachable(out, &top.unreachable);
}
