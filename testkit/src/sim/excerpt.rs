//! The part of a trace that a failure report shows.

use std::collections::BTreeSet;

/// Number of trace lines printed. A quarter as many are added after the failing command, or about
/// the machines.
const TRACE_LINES: usize = 40;

tokio::task_local! {
    /// Set while a condition is polled, whose commands would push the causes out of the trace.
    static IS_POLLING: ();
}

/// Runs a check without tracing its commands.
pub(super) async fn untraced<T>(check: impl Future<Output = T>) -> T {
    IS_POLLING.scope((), check).await
}

/// Returns whether the current task's commands belong in the trace.
pub(super) fn is_traced() -> bool {
    IS_POLLING.try_with(|()| ()).is_err()
}

/// Selects the lines about the machines and the entities that a violation names. If it names none,
/// returns the last lines.
pub(super) fn relevant_lines<'a>(what: &str, trace: &'a [String]) -> Vec<&'a String> {
    let last = || trace[trace.len().saturating_sub(TRACE_LINES)..].iter().collect();
    around_command(what, trace).or_else(|| about_entities(what, trace)).unwrap_or_else(last)
}

/// Selects the lines up to shortly after the failing command, if the violation names one.
fn around_command<'a>(what: &str, trace: &'a [String]) -> Option<Vec<&'a String>> {
    let mut parts = what.split(": ").skip(1);
    let (entity, rest) = (parts.next()?, parts.next()?);
    let asked = format!(" {entity}: {} ", rest.split(',').next()?);
    let is_command = |line: &String| line.contains(&asked) && !line.contains("  VIOLATION ");
    let at = trace.iter().rposition(is_command)?;
    let is_relevant = |line: &&String| line.contains(entity) || is_machine_line(line);
    let after = trace[at + 1..].iter().filter(is_relevant).take(TRACE_LINES / 4);
    let mut lines: Vec<_> =
        trace[..=at].iter().rev().filter(is_relevant).take(TRACE_LINES).collect();
    lines.reverse();
    lines.extend(after);
    Some(lines)
}

/// Selects the last lines about the entities that the violation names, however long ago they were.
fn about_entities<'a>(what: &str, trace: &'a [String]) -> Option<Vec<&'a String>> {
    let words = what.split_whitespace().filter(|word| word.contains('/'));
    let words = words.map(|word| word.trim_matches(|c: char| ",.:;()[]\"".contains(c)));
    let prefixes: Vec<_> = words.map(|word| format!(" s  {word}: ")).collect();
    let newest = || trace.iter().enumerate().rev();
    let is_named = |line: &str| prefixes.iter().any(|prefix| line.contains(prefix));
    let mut lines: BTreeSet<_> = newest().filter(|it| is_named(it.1)).take(TRACE_LINES).collect();
    let &(end, _) = lines.last()?;
    // What happened to the machines after the entities' last step cannot have caused it.
    let machines = newest().filter(|(at, line)| *at < end && is_machine_line(line));
    lines.extend(machines.take(TRACE_LINES / 4));
    Some(lines.into_iter().map(|(_, line)| line).collect())
}

/// Returns whether a trace line is about a node or fault rather than an entity.
fn is_machine_line(line: &str) -> bool {
    let begins = ["  node ", "  fault ", "  cut ", "  VIOLATION "];
    !line.contains(": ") || begins.iter().any(|begin| line.contains(begin))
}
