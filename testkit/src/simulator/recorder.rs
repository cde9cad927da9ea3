//! Records what happens in a run: its steps, its counters and its first violation.

use std::{collections::VecDeque, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use super::report::{Checked, Report, Trace, Violation};

/// Maximum number of trace lines kept. The oldest are dropped.
const MAX_LINES: usize = 4_000;

/// The records of one run, shared by its tasks.
pub struct Recorder {
    began: Instant,
    /// How far a step's time is shifted left before it is mixed into the trace hash.
    time_shift: u32,
    keeps_lines: bool,
    records: Mutex<Records>,
    violation_found: Notify,
}

#[derive(Default)]
struct Records {
    report: Report,
    trace: Trace,
    lines: VecDeque<String>,
}

impl Recorder {
    /// Starts recording. If `print` is set, prints every step to standard error.
    pub fn new(print: bool) -> Self {
        Self {
            began: Instant::now(),
            time_shift: 32,
            keeps_lines: false,
            records: Mutex::new(Records { trace: Trace::new(print), ..Records::default() }),
            violation_found: Notify::new(),
        }
    }

    pub fn time_shift(self, time_shift: u32) -> Self {
        Self { time_shift, ..self }
    }

    /// Sets whether the latest steps are kept for [`lines`](Self::lines) instead of being printed.
    pub fn keep_lines(self, keeps_lines: bool) -> Self {
        Self { keeps_lines, ..self }
    }

    /// Returns the virtual time since the start of the run.
    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Records a step: its mark always in the trace hash, and its text only if that is wanted.
    pub fn log_step(&self, mark: u64, text: impl FnOnce() -> String) {
        let now = self.elapsed();
        let line = || format!("{:>8.3} s  {}", now.as_secs_f64(), text());
        let mut records = self.records.lock();
        records.trace.mix(mark ^ (now.as_millis() as u64) << self.time_shift);
        if !self.keeps_lines {
            return records.trace.line(line);
        }
        if records.lines.len() == MAX_LINES {
            records.lines.pop_front();
        }
        records.lines.push_back(line());
    }

    /// Mixes a number into the trace hash.
    pub fn mix(&self, number: u64) {
        self.records.lock().trace.mix(number);
    }

    pub fn update(&self, change: impl FnOnce(&mut Report)) {
        change(&mut self.records.lock().report);
    }

    pub fn count(&self, what: &'static str) {
        self.add(what, 1);
    }

    pub fn add(&self, what: &'static str, count: u64) {
        self.update(|report| *report.counts.entry(what).or_default() += count);
    }

    pub fn fault(&self, kind: &'static str) {
        self.update(|report| report.fault(kind, 1));
    }

    /// Records a violation. Only the first one is reported.
    pub fn violated(&self, what: String) {
        self.log_step(1, || format!("VIOLATION {}", what.lines().next().unwrap_or_default()));
        self.records.lock().report.violation.get_or_insert(Violation(what));
        self.violation_found.notify_one();
    }

    /// Fails if a violation has been recorded.
    pub fn check(&self) -> Checked {
        self.records.lock().report.violation.clone().map_or(Ok(()), Err)
    }

    pub fn is_violated(&self) -> bool {
        self.check().is_err()
    }

    /// Waits for a violation. Only one task may wait.
    pub async fn until_violated(&self) {
        self.violation_found.notified().await;
    }

    /// Returns what has been recorded so far.
    pub fn report(&self) -> Report {
        let records = self.records.lock();
        Report { trace: records.trace.hash, ..records.report.clone() }
    }

    pub fn lines(&self) -> Vec<String> {
        self.records.lock().lines.iter().cloned().collect()
    }
}
