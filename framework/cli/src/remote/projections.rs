//! Inspecting and operating projections and their dead-letter queues.

use clap::{Args, Subcommand};
use duractor_admin::api::{
    DeadLetterRequest, DeadLetters, ProjectionInfo, ProjectionList, ProjectionRequest,
};

use super::{Confirmed, Remote, Why, entities::Entity};
use crate::{
    client::Route,
    describe::entity_name,
    failure::{Exit, Result},
    output::{Output, row},
    text::{count, duration, list, name, optional, time},
};

#[derive(Subcommand)]
pub(crate) enum ProjectionsCommand {
    /// List the projections with their state and lag (the default)
    List,
    /// Show each worker of a projection
    Show(Projection),
    /// Stop a projection until it is resumed
    Pause {
        #[command(flatten)]
        projection: Projection,
        #[command(flatten)]
        why: Why,
    },
    /// Let a paused projection continue
    Resume {
        #[command(flatten)]
        projection: Projection,
        #[command(flatten)]
        why: Why,
    },
    /// Clear a read model, and rebuild it from the first event
    Reset {
        #[command(flatten)]
        projection: Projection,
        #[command(flatten)]
        flags: Confirmed,
    },
    /// Confirm that a retired version's read model is removed
    Forget {
        /// The projection's name
        #[arg(value_name = "NAME")]
        name: String,
        /// The version
        #[arg(long = "version", id = "projection-version", value_name = "NUMBER")]
        version: u32,
        #[command(flatten)]
        flags: Confirmed,
    },
    /// List the entities whose events a projection has parked
    DeadLetters {
        #[command(flatten)]
        projection: Projection,
        /// The maximum number of entities [default: 100]
        #[arg(long)]
        limit: Option<usize>,
    },
    /// Deliver one entity's parked events again
    Retry {
        #[command(flatten)]
        projection: Projection,
        #[command(flatten)]
        entity: Entity,
        #[command(flatten)]
        why: Why,
    },
    /// Deliver all parked events again
    RetryAll {
        #[command(flatten)]
        projection: Projection,
        #[command(flatten)]
        why: Why,
    },
    /// Skip an entity's parked event, and deliver its later ones
    Discard {
        #[command(flatten)]
        projection: Projection,
        #[command(flatten)]
        entity: Entity,
        /// The event's sequence number, as `dead-letters` shows it
        #[arg(long)]
        seq: u64,
        #[command(flatten)]
        flags: Confirmed,
    },
}

#[derive(Args)]
pub(crate) struct Projection {
    /// The projection's name
    #[arg(value_name = "NAME")]
    name: String,
    /// Only this version [default: all that are not retired]
    #[arg(long = "version", id = "projection-version", value_name = "NUMBER")]
    version: Option<u32>,
}

impl Projection {
    fn route(&self, path: &[&str]) -> Route {
        path.iter().fold(Route::api("projections").segment(&self.name), |it, part| it.segment(part))
    }

    fn request(&self, why: &Why) -> ProjectionRequest {
        ProjectionRequest { reason: why.text(), version: self.version }
    }

    fn letter(self, seq: Option<u64>, why: &Why) -> DeadLetterRequest {
        DeadLetterRequest { reason: why.text(), projection: self.name, version: self.version, seq }
    }
}

impl Remote<'_> {
    pub(crate) async fn projections(&self, command: Option<ProjectionsCommand>) -> Result {
        use ProjectionsCommand as C;
        match command.unwrap_or(C::List) {
            C::List => self.show(Route::api("projections"), show_list).await,
            C::Show(projection) => self.show_projection(&projection).await,
            C::Pause { projection, why } => {
                self.change(projection.route(&["pause"]), projection.request(&why)).await
            }
            C::Resume { projection, why } => {
                self.change(projection.route(&["resume"]), projection.request(&why)).await
            }
            C::Reset { projection, flags } => {
                let warning =
                    "This clears the read model, which is incomplete until it is rebuilt.";
                self.out.confirm(flags.yes, warning, "reset")?;
                self.change(projection.route(&["reset"]), projection.request(&flags.why)).await
            }
            C::Forget { name, version, flags } => {
                let warning = "Erasures will no longer report this read model, so remove it first.";
                self.out.confirm(flags.yes, warning, "forget")?;
                let projection = Projection { name, version: Some(version) };
                self.change(projection.route(&["forget"]), projection.request(&flags.why)).await
            }
            C::DeadLetters { projection, limit } => {
                let route =
                    projection.route(&["dead-letters"]).query("version", projection.version);
                self.show(route.query("limit", limit), show_letters).await
            }
            C::Retry { projection, entity, why } => {
                self.change(entity.route(&["dead-letter", "retry"]), projection.letter(None, &why))
                    .await
            }
            C::RetryAll { projection, why } => {
                self.change(projection.route(&["dead-letters", "retry"]), projection.request(&why))
                    .await
            }
            C::Discard { projection, entity, seq, flags } => {
                let warning = "The read model will never get this event.";
                self.out.confirm(flags.yes, warning, "discard")?;
                let request = projection.letter(Some(seq), &flags.why);
                self.change(entity.route(&["dead-letter", "discard"]), request).await
            }
        }
    }

    async fn show_projection(&self, wanted: &Projection) -> Result {
        let mut all = self.client.get::<ProjectionList>(Route::api("projections")).await?.value;
        all.projections
            .retain(|it| it.name == wanted.name && wanted.version.is_none_or(|n| n == it.version));
        if all.projections.is_empty() {
            let failure =
                Exit::Rejected.because(format!("there is no such projection: {}", wanted.name));
            return Err(failure.hint("`duractor projections` lists them"));
        }
        self.out.result(&all, |all| show_workers(self.out, all));
        Ok(())
    }
}

fn show_workers(out: &Output, all: &ProjectionList) {
    let rows = all.projections.iter().flat_map(|of| {
        of.workers.iter().map(|it| {
            let lag = duration(it.lag_ms);
            let error = optional(it.error.as_ref());
            row![of.version, it.shard, it.node, it.position, it.lag_events, lag, it.parked, error]
        })
    });
    let heads = ["VERSION", "SHARD", "NODE", "POSITION", "BEHIND", "LAG", "PARKED", "ERROR"];
    out.table(heads, rows, "No worker has started.");
}

fn state(projection: &ProjectionInfo) -> String {
    let is_failing = projection.workers.iter().any(|worker| worker.error.is_some());
    let flags = [
        (projection.paused, "paused"),
        (is_failing, "failing"),
        (projection.incomplete, "incomplete"),
    ];
    let flags = flags.into_iter().filter(|it| it.0).map(|it| it.1.to_owned());
    list([name(projection.phase)].into_iter().chain(flags))
}

fn show_list(out: &Output, all: &ProjectionList) {
    let rows = all.projections.iter().map(|it| {
        let lag = duration(it.lag_ms);
        row![it.name, it.version, state(it), list(&it.kinds), it.lag_events, lag, it.parked]
    });
    let heads = ["NAME", "VERSION", "STATE", "KINDS", "BEHIND", "LAG", "PARKED"];
    out.table(heads, rows, "No projections.");
    for ProjectionInfo { name, version, workers, missing_workers, .. } in &all.projections {
        if let Some((shard, error)) =
            workers.iter().find_map(|it| Some((it.shard, it.error.as_ref()?)))
        {
            out.note(format!(
                "warning: version {version} of {name} fails in shard {shard}: {error}"
            ));
        }
        if *missing_workers > 0 {
            let missing = count(*missing_workers as usize, "worker");
            out.note(format!(
                "warning: the figures for version {version} of {name} omit {missing}"
            ));
        }
    }
}

fn show_letters(out: &Output, all: &DeadLetters) {
    let rows = all.dead_letters.iter().map(|it| {
        let error = if it.retrying { "(retrying)" } else { &it.error };
        let entity = entity_name(&it.entity);
        let since = time(it.since_ms);
        row![entity, it.version, optional(it.node), it.seq, it.event, it.events, since, error]
    });
    let heads = ["ENTITY", "VERSION", "NODE", "SEQ", "EVENT", "WAITING", "SINCE", "ERROR"];
    out.table(heads, rows, "No dead letters.");
    if all.more {
        out.note("There are more: raise --limit.");
    }
}
