//! `send`: a command as JSON, to one entity or to those that a query returns.

use std::{collections::BTreeMap, num::NonZeroU32, time::Duration};

use clap::Args;
use data_encoding::HEXLOWER;
use duractor::{inspect::SendOutcome, tenant::Tenant};
use duractor_admin::api::{ErrorCode, SendCommand, SendResult, SendResults, SendTarget};
use serde::Serialize;
use serde_json::{Value, json, value::RawValue, value::to_raw_value};
use tokio::time::{Instant, sleep_until};

use super::{
    Remote,
    sql::{Answer, Scope},
};
use crate::{
    client::Route,
    describe::full_name,
    failure::{Exit, Failure, Result},
    output::{progress_bar, row},
};

/// The most entities in one request, and the most bytes, which fit in `admin.max_body_bytes`.
const BATCH: (usize, usize) = (250, 48 << 10);
/// The number of entities that a preview lists.
const SAMPLE: usize = 10;

#[derive(Args)]
pub(crate) struct Send {
    /// The entity kind
    kind: String,
    /// The command's name; `duractor entities schemas KIND` lists them
    command: String,
    /// The command's fields as JSON, or the value of its only unnamed field
    #[arg(default_value = "{}", allow_negative_numbers = true, value_parser = parse_json)]
    fields: Box<RawValue>,
    /// The key of the entity
    #[arg(long, value_name = "KEY", allow_hyphen_values = true, required_unless_present = "query")]
    to: Option<String>,
    /// A query that returns the columns tenant and key, and any further fields of the command
    #[arg(long, value_name = "SQL", conflicts_with = "to", requires = "name")]
    query: Option<String>,
    /// The name of this send; an entity ignores all later commands under the same name
    #[arg(long)]
    name: Option<String>,
    /// Why the command is sent, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// The most commands per second
    #[arg(long, default_value = "200")]
    rate: NonZeroU32,
    /// Also send to entities that do not exist
    #[arg(long)]
    create: bool,
    /// Only show what would be sent
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    scope: Scope,
}

fn parse_json(text: &str) -> std::result::Result<Box<RawValue>, String> {
    serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))
}

/// The number of entities with each result.
#[derive(Default, Serialize)]
struct Tally {
    ready: usize,
    handled: usize,
    repeated: usize,
    rejected: usize,
    missing: usize,
    failed: usize,
}

impl Tally {
    /// Counts a result, and describes it if it needs attention.
    fn add(&mut self, result: &SendResult) -> Option<String> {
        let (count, problem) = match (result.outcome, &result.error) {
            (_, Some(error)) => (&mut self.failed, Some(error.message.clone())),
            _ if result.rejected => {
                let reason = result.reply.as_ref().map(|reply| format!(": {}", reply["Err"]));
                (&mut self.rejected, Some(format!("rejected{}", reason.unwrap_or_default())))
            }
            (Some(SendOutcome::Missing), _) => {
                (&mut self.missing, Some("does not exist; --create sends anyway".to_owned()))
            }
            (Some(SendOutcome::Repeated), _) => (&mut self.repeated, None),
            (Some(SendOutcome::Ready), _) => (&mut self.ready, None),
            _ => (&mut self.handled, None),
        };
        *count += 1;
        problem
    }

    fn text(&self, name: &str) -> String {
        let repeated = format!("ignored it, having got {name:?} before");
        let counts = [
            (self.ready, "would get the command"),
            (self.handled, "handled the command"),
            (self.repeated, &repeated),
            (self.rejected, "rejected the command"),
            (self.missing, "not found"),
            (self.failed, "failed"),
        ];
        let mut counts = counts.iter().filter(|(count, _)| *count > 0).peekable();
        if counts.peek().is_none() {
            return "no result is known".to_owned();
        }
        crate::text::list(counts.map(|(count, what)| format!("{count} {what}")))
    }
}

/// A send that is under way.
struct Run<'a> {
    remote: &'a Remote<'a>,
    flags: &'a Send,
    name: String,
}

impl Remote<'_> {
    pub(crate) async fn send(&self, flags: Send) -> Result {
        let mut random = [0; 8];
        aws_lc_rs::rand::fill(&mut random)
            .map_err(|_| Exit::Failed.because("the system has no source of randomness"))?;
        let name = flags.name.clone().unwrap_or_else(|| HEXLOWER.encode(&random));
        let run = Run { remote: self, flags: &flags, name };
        match (&flags.query, flags.to.clone()) {
            (Some(query), _) => run.many(query.clone()).await,
            (None, key) => run.one(key.unwrap_or_default()).await,
        }
    }
}

impl Run<'_> {
    async fn post(&self, targets: &[SendTarget], dry_run: bool) -> Result<Vec<SendResult>> {
        let Send { kind, command, reason, create, .. } = self.flags;
        let (reason, name, targets) = (reason.clone(), self.name.clone(), targets.to_vec());
        let body = SendCommand { reason, name, targets, create: *create, dry_run };
        let route = Route::api("commands").segment(kind).segment(command);
        let reply = self.remote.client.post::<SendResults>(route, body).await;
        Ok(reply.map_err(|failure| self.interrupted(failure))?.value.results)
    }

    /// Adds the remedy to a failure after which some entities may have the command.
    fn interrupted(&self, mut failure: Failure) -> Failure {
        if failure.exit == Exit::OutcomeUnknown {
            failure.message += &format!("; run this again, with --name {:?}", self.name);
        }
        failure
    }

    async fn one(&self, key: String) -> Result {
        let (out, Send { fields, scope, dry_run, .. }) = (self.remote.out, self.flags);
        let target = SendTarget { tenant: scope.tenant.clone(), key, fields: fields.clone() };
        let entity = self.entity(&target);
        for result in self.post(&[target], *dry_run).await? {
            let problem = Tally::default().add(&result);
            match (problem, &result.error) {
                (_, Some(error)) if may_pass(error.code) => {
                    return Err(self.interrupted(Exit::OutcomeUnknown.because(&error.message)));
                }
                (Some(problem), _) => {
                    return Err(Exit::Rejected.because(format!("{entity}: {problem}")));
                }
                (None, _) => out.result(&result, |result| {
                    out.note(match result.outcome {
                        Some(SendOutcome::Ready) => format!("{entity} would get the command."),
                        Some(SendOutcome::Repeated) => {
                            format!("{entity} ignored this, having got {:?} before.", self.name)
                        }
                        _ => format!("{entity} handled the command."),
                    });
                    out.values(&result.reply);
                }),
            }
        }
        Ok(())
    }

    async fn many(&self, query: String) -> Result {
        let (out, Send { command, scope, reason, dry_run, yes, .. }) =
            (self.remote.out, self.flags);
        let targets = self.targets(self.remote.answer(query, scope, reason.clone()).await?)?;
        // Even without entities, this checks the command and the permission.
        self.post(&[], true).await?;
        if targets.is_empty() {
            out.result(&json!({ "summary": Tally::default() }), |_| {
                out.line("The query returns no entities.");
            });
            return Ok(());
        }
        if !out.json {
            let sample =
                targets.iter().take(SAMPLE).map(|it| row![self.entity(it), command, it.fields]);
            out.table(["ENTITY", "COMMAND", "FIELDS"], sample, "");
            if targets.len() > SAMPLE {
                out.line(format!("... and {} more", targets.len() - SAMPLE));
            }
        }
        self.pass(&targets, true).await?;
        if *dry_run {
            return Ok(());
        }
        out.confirm(*yes, "A command cannot be taken back.", "send")?;
        out.note(format!("If this is interrupted, run it again with --name {:?}.", self.name));
        let Tally { rejected, missing, failed, .. } = self.pass(&targets, false).await?;
        crate::failure::problems(rejected + missing + failed)
    }

    /// Sends to all entities, or checks them, and reports the results.
    async fn pass(&self, mut targets: &[SendTarget], is_check: bool) -> Result<Tally> {
        let out = self.remote.out;
        let template = "[{bar:30}] {human_pos}/{human_len} {msg}";
        let bar = progress_bar(!out.json, targets.len() as u64, template);
        bar.set_message(if is_check { "checked" } else { "sent" });
        let rate = self.flags.rate.get();
        let most = if is_check { BATCH.0 } else { (rate as usize / 10).clamp(1, BATCH.0) };
        // A check that precedes the send would report everything twice.
        let is_reported = !is_check || self.flags.dry_run || !self.flags.yes;
        let (mut tally, mut failure) = (Tally::default(), None);
        while !targets.is_empty() && failure.is_none() {
            let (batch, rest) = targets.split_at(fitting(targets, most));
            let next = Instant::now() + Duration::from_secs(batch.len() as u64) / rate;
            let results = self.post(batch, is_check).await.map_err(|it| failure = Some(it));
            for (target, result) in batch.iter().zip(results.unwrap_or_default()) {
                let problem = tally.add(&result);
                match &result.error {
                    Some(error) if is_check && error.code == ErrorCode::InvalidRequest => {
                        let why = format!("{}: {}", self.entity(target), error.message);
                        return Err(Exit::Rejected.because(why + "; nothing was sent"));
                    }
                    Some(error) if may_pass(error.code) => {
                        failure = Some(Exit::Unreachable.because(&error.message));
                    }
                    _ => {}
                }
                if let Some(problem) = problem.filter(|_| is_reported) {
                    let line =
                        json!({ "tenant": target.tenant, "key": target.key, "result": result });
                    let show = |_: &_| out.line(format!("{}: {problem}", self.entity(target)));
                    bar.suspend(|| out.result(&line, show));
                }
            }
            bar.inc(batch.len() as u64);
            targets = rest;
            if !is_check && !targets.is_empty() {
                sleep_until(next).await;
            }
        }
        drop(bar);
        let summary = json!({ if is_check { "preview" } else { "summary" }: tally });
        out.result(&summary, |_| out.line(format!("Entities: {}.", tally.text(&self.name))));
        match failure {
            None => Ok(tally),
            Some(failure) if is_check => Err(failure),
            Some(Failure { exit: Exit::Unreachable, message, .. }) => {
                Err(self.interrupted(Exit::OutcomeUnknown.because(message)))
            }
            Some(failure) => Err(failure),
        }
    }

    /// Turns a query's rows into commands, one for each entity.
    fn targets(&self, Answer { columns, rows, has_tenants }: Answer) -> Result<Vec<SendTarget>> {
        let invalid = |why: &str| Exit::Usage.because(why);
        let only = &self.flags.scope.tenant;
        let position = |name: &str| columns.iter().position(|it| it.eq_ignore_ascii_case(name));
        let key = position("key").ok_or_else(|| invalid("the query must return the column key"))?;
        let tenant = position("tenant");
        if tenant.is_none() && only.is_none() && has_tenants {
            return Err(invalid(
                "the query must return the column tenant, unless you give --tenant",
            ));
        }
        let mut targets = BTreeMap::new();
        for row in rows {
            let text = |at: usize| match &row[at] {
                Value::String(text) => Ok(text.clone()),
                Value::Number(number) => Ok(number.to_string()),
                other => Err(invalid(&format!("the query returns {other} as a {}", columns[at]))),
            };
            let parse = |at| text(at)?.parse::<Tenant>().map_err(|it| Exit::Usage.because(it));
            let named = tenant.map(parse).transpose()?.or(only.clone());
            if only.is_some() && named != *only {
                return Err(invalid("the query returns another tenant than that of --tenant"));
            }
            let others = columns.iter().zip(&row).enumerate();
            let others = others.filter(|(at, _)| *at != key && Some(*at) != tenant);
            let fields = self.fields(others.map(|(_, field)| field).collect())?;
            let target = SendTarget { tenant: named.clone(), key: text(key)?, fields };
            if let Some(other) = targets.insert((named, target.key.clone()), target.clone())
                && other.fields.get() != target.fields.get()
            {
                let entity = self.entity(&target);
                return Err(invalid(&format!(
                    "the query returns {entity} twice, with other values"
                )));
            }
        }
        Ok(targets.into_values().collect())
    }

    /// Adds a row's columns to the given fields. A lone column `.` is the whole command.
    fn fields(&self, columns: Vec<(&String, &Value)>) -> Result<Box<RawValue>> {
        let given = &self.flags.fields;
        let raw = |value: &Value| to_raw_value(value).unwrap_or_default();
        match columns[..] {
            [] => return Ok(given.clone()),
            [(name, value)] if name == "." => return Ok(raw(value)),
            _ => {}
        }
        let mut fields: BTreeMap<String, Box<RawValue>> = serde_json::from_str(given.get())
            .map_err(|_| {
                Exit::Usage.because("the query's columns can only be added to an object")
            })?;
        for (name, value) in columns {
            if fields.insert(name.clone(), raw(value)).is_some() {
                return Err(Exit::Usage.because(format!("the field {name:?} is given twice")));
            }
        }
        Ok(to_raw_value(&fields).unwrap_or_default())
    }

    fn entity(&self, target: &SendTarget) -> String {
        full_name(target.tenant.as_ref(), &self.flags.kind, &target.key)
    }
}

/// Returns whether a later attempt may succeed.
fn may_pass(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::Unavailable | ErrorCode::OutcomeUnknown | ErrorCode::RateLimited)
}

/// Returns how many of the first targets fit in a request.
fn fitting(targets: &[SendTarget], most: usize) -> usize {
    let mut bytes = 0;
    let fits = |target: &&SendTarget| {
        bytes += json!(target).to_string().len();
        bytes <= BATCH.1
    };
    targets.iter().take(most).take_while(fits).count().max(1)
}
