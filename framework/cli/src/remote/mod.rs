//! The commands that use the admin API.

pub(crate) mod audit;
pub(crate) mod backup;
mod bundle;
pub(crate) mod drain;
pub(crate) mod encryption;
pub(crate) mod entities;
mod erasure;
pub(crate) mod events;
pub(crate) mod export;
pub(crate) mod import;
mod lines;
pub(crate) mod machines;
pub(crate) mod migrate;
pub(crate) mod nodes;
pub(crate) mod operations;
pub(crate) mod paging;
pub(crate) mod projections;
pub(crate) mod query;
mod rollback;
pub(crate) mod send;
mod services;
pub(crate) mod site;
pub(crate) mod sources;
pub(crate) mod sql;
mod stats;
mod status;
pub(crate) mod stuck;
pub(crate) mod tenants;
pub(crate) mod tier;
pub(crate) mod top;
pub(crate) mod work;
pub(crate) mod workflows;

use clap::Args;
use duractor_admin::api::{Done, PerNode, Problem, Reason};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    client::{Client, Route},
    failure::{Exit, Result},
    output::Output,
    text::list,
};

// The flag of every change. A doc comment would become help text.
#[derive(Args)]
pub(crate) struct Why {
    /// Why the change is made, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

impl Why {
    fn text(&self) -> String {
        self.reason.clone().unwrap_or_default()
    }

    fn body(&self) -> Reason {
        Reason { reason: self.text() }
    }
}

// The flags of a destructive change.
#[derive(Args)]
pub(crate) struct Confirmed {
    #[command(flatten)]
    why: Why,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// What these commands work with.
pub(crate) struct Remote<'a> {
    pub(crate) client: Client,
    pub(crate) out: &'a Output,
}

impl Remote<'_> {
    /// Reads a route and prints the result.
    async fn show<T: DeserializeOwned>(&self, route: Route, show: impl Fn(&Output, &T)) -> Result {
        self.client.get(route).await?.print(self.out, show);
        Ok(())
    }

    /// Reads a route that each node answers for itself, and prints the result.
    async fn show_nodes<T: DeserializeOwned>(
        &self,
        route: Route,
        show: impl Fn(&Output, &[T]),
    ) -> Result {
        self.show(route, |out, all: &PerNode<T>| {
            show(out, &all.nodes);
            note_unreachable(out, &all.unreachable);
        })
        .await
    }

    /// Makes a change and prints the `message` of the response.
    async fn change(&self, route: Route, body: impl Serialize) -> Result {
        self.change_and_show(route, body, |out, done: &Done| out.line(&done.message)).await
    }

    /// Makes a change and prints the response.
    async fn change_and_show<T: DeserializeOwned>(
        &self,
        route: Route,
        body: impl Serialize,
        show: impl Fn(&Output, &T),
    ) -> Result {
        self.client.post(route, body).await?.print(self.out, show);
        Ok(())
    }

    /// Makes a change on each node. Fails unless all of them confirm it.
    async fn change_nodes<T: DeserializeOwned>(
        &self,
        route: Route,
        body: impl Serialize,
        show: impl Fn(&Output, &[T]),
    ) -> Result {
        let reply = self.client.post(route, body).await?;
        let all = reply.print(self.out, |out, all: &PerNode<T>| show(out, &all.nodes));
        let missing = all.unreachable.iter().map(|it| format!("node {} ({})", it.node, it.message));
        match all.unreachable.is_empty() {
            true => Ok(()),
            false => {
                Err(Exit::OutcomeUnknown.because(format!("not confirmed by {}", list(missing))))
            }
        }
    }
}

fn note_unreachable(out: &Output, unreachable: &[Problem]) {
    for Problem { node, message, .. } in unreachable {
        out.note(format!("warning: node {node} is not included: {message}"));
    }
}
