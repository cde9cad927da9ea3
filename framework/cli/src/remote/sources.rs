//! Inspecting and operating sources and their dead letters.

use clap::{Args, Subcommand};
use duractor_admin::api::{
    DeadRecordRequest, DeadRecords, RecordPlace, SeekRequest, SeekTarget, SourceInfo, SourceList,
};

use super::{Confirmed, Remote, Why};
use crate::{
    client::Route,
    failure::{Exit, Result},
    output::{Output, row},
    text::{list, optional, time},
};

#[derive(Subcommand)]
pub(crate) enum SourcesCommand {
    /// List the sources with their state and lag (the default)
    List,
    /// Show the position, lag and last error of each partition
    Show(Source),
    /// Stop a source until it is resumed
    Pause {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        why: Why,
    },
    /// Let a paused source continue, and check its stopped partitions again
    Resume {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        why: Why,
    },
    /// Move a source to another offset
    Seek {
        #[command(flatten)]
        source: Source,
        /// The new position: earliest, latest or an offset
        #[arg(long, value_name = "POSITION", value_parser = target)]
        to: SeekTarget,
        /// Only this partition [default: all]
        #[arg(long, value_name = "NUMBER")]
        partition: Option<u32>,
        /// Allow moving back, which executes records a second time
        #[arg(long)]
        replay: bool,
        #[command(flatten)]
        flags: Confirmed,
    },
    /// List the records that a source could not execute
    DeadLetters {
        #[command(flatten)]
        source: Source,
        /// The maximum number of dead letters [default: 100]
        #[arg(long)]
        limit: Option<usize>,
    },
    /// Read one dead letter, or all, from the broker again
    Retry {
        #[command(flatten)]
        letters: Letters,
        #[command(flatten)]
        why: Why,
    },
    /// Give up on one dead letter, or on all
    Discard {
        #[command(flatten)]
        letters: Letters,
        #[command(flatten)]
        flags: Confirmed,
    },
}

#[derive(Args)]
pub(crate) struct Source {
    /// The source's name
    #[arg(value_name = "NAME")]
    name: String,
}

#[derive(Args)]
pub(crate) struct Letters {
    #[command(flatten)]
    source: Source,
    /// The dead letter's partition
    #[arg(long, value_name = "NUMBER", requires = "offset")]
    partition: Option<u32>,
    /// The dead letter's offset [default: all dead letters]
    #[arg(long, requires = "partition")]
    offset: Option<u64>,
}

fn target(text: &str) -> std::result::Result<SeekTarget, &'static str> {
    match text {
        "earliest" => Ok(SeekTarget::Earliest),
        "latest" => Ok(SeekTarget::Latest),
        _ => text
            .parse()
            .map(SeekTarget::Offset)
            .map_err(|_| "expected earliest, latest or an offset"),
    }
}

impl Source {
    fn route(&self, action: &str) -> Route {
        Route::api("sources").segment(&self.name).segment(action)
    }
}

impl Remote<'_> {
    pub(crate) async fn sources(&self, command: Option<SourcesCommand>) -> Result {
        use SourcesCommand as C;
        match command.unwrap_or(C::List) {
            C::List => self.show(Route::api("sources"), show_list).await,
            C::Show(Source { name }) => {
                let all = self.client.get::<SourceList>(Route::api("sources")).await?.value;
                let unknown = Exit::Rejected.because(format!("there is no source named {name:?}"));
                let found = all.sources.into_iter().find(|it| it.name == name);
                let found = found.ok_or(unknown.hint("`duractor sources` lists them"))?;
                self.out.result(&found, |source| show_partitions(self.out, source));
                Ok(())
            }
            C::Pause { source, why } => self.change(source.route("pause"), why.body()).await,
            C::Resume { source, why } => self.change(source.route("resume"), why.body()).await,
            C::Seek { source, to, partition, replay, flags } => {
                let warning = match replay {
                    true => "The records from the new position on take effect again.",
                    false => {
                        "The unread records before the new position never take effect. In a \
                         recreated topic, the dead letters from that position on are discarded."
                    }
                };
                self.out.confirm(flags.yes, warning, "seek")?;
                let request = SeekRequest { reason: flags.why.text(), partition, to, replay };
                self.change(source.route("seek"), request).await
            }
            C::DeadLetters { source, limit } => {
                self.show(source.route("dead-letters").query("limit", limit), show_letters).await
            }
            C::Retry { letters, why } => self.resolve(letters, "retry", &why).await,
            C::Discard { letters, flags } => {
                let warning = match letters.offset {
                    Some(_) => "This record will never take effect.",
                    None => "None of the source's dead letters will ever take effect.",
                };
                self.out.confirm(flags.yes, warning, "discard")?;
                self.resolve(letters, "discard", &flags.why).await
            }
        }
    }

    async fn resolve(&self, letters: Letters, action: &str, why: &Why) -> Result {
        let record = letters.partition.zip(letters.offset);
        let record = record.map(|(partition, offset)| RecordPlace { partition, offset });
        let route = letters.source.route("dead-letters").segment(action);
        self.change(route, DeadRecordRequest { reason: why.text(), record }).await
    }
}

fn first_error(source: &SourceInfo) -> Option<&String> {
    let stopped = source.partitions.iter().filter(|it| it.stopped);
    let errors = stopped.map(|it| &it.error).chain([&source.error]);
    errors.chain(source.partitions.iter().map(|it| &it.error)).flatten().next()
}

fn show_list(out: &Output, all: &SourceList) {
    let rows = all.sources.iter().map(|it| {
        let is_stopped = it.partitions.iter().any(|it| it.stopped);
        let is_failing = first_error(it).is_some() && !is_stopped;
        let flags = [(it.paused, "paused"), (is_stopped, "stopped"), (is_failing, "failing")];
        let flags: Vec<_> = flags.into_iter().filter(|it| it.0).map(|it| it.1).collect();
        let state = if flags.is_empty() { "reading".to_owned() } else { list(flags) };
        row![it.name, it.topic, state, it.partitions.len(), it.lag, it.dead_letters]
    });
    out.table(["NAME", "TOPIC", "STATE", "PARTITIONS", "LAG", "DEAD LETTERS"], rows, "No sources.");
    for source in &all.sources {
        first_error(source).inspect(|error| out.note(format!("warning: {}: {error}", source.name)));
    }
}

fn show_partitions(out: &Output, source: &SourceInfo) {
    let rows = source.partitions.iter().map(|it| {
        row![it.partition, it.position, it.lag, it.dead_letters, optional(it.error.as_ref())]
    });
    let heads = ["PARTITION", "POSITION", "LAG", "DEAD LETTERS", "ERROR"];
    out.table(heads, rows, "The source has found no partition yet.");
    source.error.iter().for_each(|error| out.note(format!("warning: {error}")));
}

fn show_letters(out: &Output, all: &DeadRecords) {
    let rows = all.dead_letters.iter().map(|it| {
        let error = if it.retrying { "(retrying)" } else { &it.error };
        row![it.record.partition, it.record.offset, time(it.since_ms), error]
    });
    out.table(["PARTITION", "OFFSET", "SINCE", "ERROR"], rows, "No dead letters.");
    if all.more {
        out.note("There are more: raise --limit.");
    }
}
