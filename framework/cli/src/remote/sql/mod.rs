//! `sql`: queries over the cluster's tables.
//!
//! The nodes only stream rows. This program loads those that a query can need into a temporary SQLite
//! database, and runs the query there.

mod database;
mod exact;
mod plan;
mod print;
mod rewrite;

use std::io;

use clap::Args;
use duractor::{export::Marker, inspect::TableWarning, tenant::Tenant};
use duractor_admin::api::{ReadRows, Table, Tables};

pub(super) use self::database::Answer;
use self::{
    database::{Database, Loader},
    plan::Plan,
};
use super::{Remote, Why, lines::Lines};
use crate::{
    client::Route,
    failure::{Exit, Result},
    output::{Output, progress_bar, row},
    text::{list, name},
};

#[derive(Args)]
pub(crate) struct Sql {
    /// A SELECT statement, or - to read one from standard input
    #[arg(allow_hyphen_values = true)]
    query: Option<String>,
    /// Print the result as CSV
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    why: Why,
}

// The flags that say which rows a query sees.
#[derive(Args)]
pub(super) struct Scope {
    /// Only entities of this tenant [default: all tenants; with a key, the default tenant]
    #[arg(long, value_name = "NAME")]
    pub(super) tenant: Option<Tenant>,
    /// Warn about entities and events that cannot be read, instead of failing
    #[arg(long)]
    skip_unreadable: bool,
}

impl Remote<'_> {
    pub(crate) async fn sql(&self, Sql { query, csv, scope, why }: Sql) -> Result {
        let Some(query) = query else { return self.show(Route::api("tables"), show_tables).await };
        let answer = self.answer(query, &scope, why.text()).await?;
        match (csv, self.out.json) {
            (true, _) => return print::csv(self.out, &answer),
            (_, true) => print::json(self.out, &answer),
            _ => print::table(self.out, &answer),
        }
        Ok(())
    }

    /// Runs a query. It returns all rows or an error.
    pub(super) async fn answer(
        &self,
        text: String,
        scope: &Scope,
        reason: String,
    ) -> Result<Answer> {
        let read = || io::read_to_string(io::stdin()).map_err(|it| Exit::Usage.because(it));
        let plan = Plan::new(&if text == "-" { read()? } else { text })?;
        let Tables { mut tables, .. } = self.client.get(Route::api("tables")).await?.value;
        let mut database = Database::new()?;
        database.check(&plan, &tables)?;
        tables.retain(|table| plan.reads(&table.name));
        let mut request = ReadRows::default();
        (request.reason, request.statement) = (reason, plan.without_values());
        request.skip_unreadable = scope.skip_unreadable;
        for mut table in tables {
            table.columns.retain(|it| it.name == "tenant" || plan.mentions(&it.name));
            request.columns = Some(table.columns.iter().map(|it| it.name.clone()).collect());
            let filter = plan.filter(&table, scope.tenant.as_ref(), database::time_of)?;
            (request.since_ms, request.until_ms) = (filter.since, filter.until);
            let mut loader = database.loader(&table)?;
            for (tenant, key) in filter.parts {
                let route = Route::api("tables").segment(&table.name).segment("rows");
                request.key = key;
                self.load(route.query("tenant", tenant), &request, &mut loader).await?;
            }
            loader.finish(&plan)?;
        }
        let _bar = progress_bar(!self.out.json, 0, "{spinner} {elapsed:>3} computing the result");
        database.run(&plan)
    }

    async fn load(&self, route: Route, request: &ReadRows, into: &mut Loader<'_>) -> Result {
        let name = into.table.name.clone();
        let template = "{spinner} {elapsed:>3} read {human_pos} rows of {msg}";
        let bar = progress_bar(!self.out.json, 0, template).with_message(name.clone());
        let incomplete = |cause: String| {
            let failure =
                Exit::Unreachable.because(format!("the table {name} is incomplete: {cause}"));
            match cause.starts_with("cannot read ") {
                true => {
                    failure.hint("repair the entity, or pass --skip-unreadable to leave it out")
                }
                false => failure,
            }
        };
        let mut lines = Lines::new(&self.client, self.client.download_with(route, request).await?);
        loop {
            match lines.next().await.map_err(incomplete)? {
                (_, Some(Marker::End { .. })) => return Ok(()),
                (_, Some(Marker::Failed { error })) => return Err(incomplete(error)),
                (line, _) if line.starts_with(b"[") => {
                    into.add(
                        serde_json::from_slice(line).map_err(|it| incomplete(it.to_string()))?,
                    )?;
                    bar.inc(1);
                }
                (line, _) => {
                    let TableWarning { warning, .. } =
                        serde_json::from_slice(line).map_err(|it| incomplete(it.to_string()))?;
                    bar.suspend(|| self.out.note(format!("warning: {name}: {warning}")));
                }
            }
        }
    }
}

fn show_tables(out: &Output, all: &Tables) {
    let columns = |table: &Table| {
        list(table.columns.iter().map(|column| format!("{} {}", column.name, name(column.ty))))
    };
    let rows = all.tables.iter().map(|table| row![table.name, columns(table)]);
    out.table(["TABLE", "COLUMNS"], rows, "No tables.");
}
