//! `machines`: each machine's load, and its disk space.

use duractor_admin::api::Machine;

use super::Remote;
use crate::{
    client::Route,
    describe::{COLUMNS, oddities, space},
    failure::Result,
    output::{Output, row},
    text::{bytes, duration, optional},
};

impl Remote<'_> {
    pub(crate) async fn machines(&self) -> Result {
        self.show_nodes(Route::api("cluster/machines"), show_machines).await
    }
}

fn show_machines(out: &Output, machines: &[Machine]) {
    let header = ["NODE"].into_iter().chain(COLUMNS.map(|it| it.1)).map(str::to_owned).collect();
    let rows = machines.iter().map(|machine| {
        let cells = COLUMNS.map(|(measure, _, _, format)| {
            let reading = machine.readings.iter().find(|it| it.measure == measure);
            optional(reading.map(|it| format(it.value as u64)))
        });
        [machine.node.to_string()].into_iter().chain(cells).collect()
    });
    out.columns([header].into_iter().chain(rows));
    out.line("");
    let rows = machines.iter().map(|it| {
        let forecast = match (it.full_in_ms, it.shrinking_bytes_per_h) {
            (Some(ms), Some(rate)) => {
                format!("{}, at {}/h", duration(ms), bytes(rate.unsigned_abs()))
            }
            (_, Some(_)) => "not growing".to_owned(),
            (_, None) => "known after 10 min".to_owned(),
        };
        row![it.node, optional(it.free_bytes.map(bytes)), forecast, space(it)]
    });
    out.table(["NODE", "FREE", "FULL IN", "USED BY"], rows, "No nodes.");
    show_oddities(out, machines);
}

pub(super) fn show_oddities(out: &Output, machines: &[Machine]) {
    for oddity in machines.iter().flat_map(oddities) {
        out.line(format!("unusual: {oddity}"));
    }
}
