//! Everything that the program prints. All text passes through here, and is escaped on its way.

use std::{
    cell::OnceCell,
    fmt::Display,
    io::{self, IsTerminal, Write},
    time::Duration,
};

use comfy_table::{Table, presets::NOTHING};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde::Serialize;
use serde_json::json;

use crate::{
    failure::{Exit, Failure, Result},
    text::{escape, escape_json},
};

/// Longer cells are shortened. `--json` shows them in full.
const MAX_CELL_CHARS: usize = 2000;

/// Builds a table row from values of any displayable types.
macro_rules! row {
    ($($cell:expr),* $(,)?) => { [$($cell.to_string()),*] };
}
pub(crate) use row;

/// Standard output for results, and standard error for notes and errors.
pub(crate) struct Output {
    pub(crate) json: bool,
    /// The first error from writing to standard output.
    error: OnceCell<io::Error>,
}

impl Output {
    pub(crate) fn new(json: bool) -> Self {
        Self { json, error: OnceCell::new() }
    }

    /// Prints a result: as JSON with `--json`, and otherwise through `show`.
    pub(crate) fn result<T: Serialize>(&self, value: &T, show: impl FnOnce(&T)) {
        if self.json { self.values([value]) } else { show(value) }
    }

    /// Prints one line of JSON for each value.
    pub(crate) fn values(&self, values: impl IntoIterator<Item = impl Serialize>) {
        let line = |value| escape_json(&serde_json::to_string(&value).unwrap_or_default()) + "\n";
        self.write(&values.into_iter().map(line).collect::<String>());
    }

    /// Prints text that is known to be valid JSON.
    pub(crate) fn json_text(&self, json: &str) {
        self.write(&(escape_json(json) + "\n"));
    }

    pub(crate) fn line(&self, text: impl Display) {
        self.write(&(escape(&text.to_string()) + "\n"));
    }

    /// Prints text whose line breaks are kept.
    pub(crate) fn lines(&self, text: &str) {
        self.write(&text.lines().map(|line| escape(line) + "\n").collect::<String>());
    }

    /// Prints a table, or `empty` if it has no rows.
    pub(crate) fn table<const N: usize>(
        &self,
        header: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
        empty: &str,
    ) {
        let rows: Vec<_> = rows.into_iter().map(Vec::from).collect();
        match rows.is_empty() {
            true => self.line(empty),
            false => self.columns([header.map(str::to_owned).into()].into_iter().chain(rows)),
        }
    }

    /// Prints labels with their values.
    pub(crate) fn fields<const N: usize>(&self, fields: [(&str, String); N]) {
        self.columns(fields.into_iter().map(|(label, value)| vec![format!("{label}:"), value]));
    }

    /// Prints rows in aligned columns.
    pub(crate) fn columns(&self, rows: impl Iterator<Item = Vec<String>>) {
        let mut table = Table::new();
        table.load_style(NOTHING);
        for row in rows {
            table.add_row(row.iter().map(|text| cell(text)).collect::<Vec<_>>());
        }
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        self.write(&(table.trim_fmt() + "\n"));
    }

    /// Prints a remark on standard error.
    pub(crate) fn note(&self, text: impl Display) {
        let text = text.to_string();
        report(&match self.json {
            true => escape_json(&json!({ "note": text }).to_string()),
            false => escape(&text),
        });
    }

    /// Prints an error on standard error.
    pub(crate) fn failure(&self, failure: &Failure) {
        if self.json {
            return report(&escape_json(&serde_json::to_string(failure).unwrap_or_default()));
        }
        report(&format!("error: {}", escape(&failure.message)));
        failure.hint.iter().for_each(|hint| report(&format!("hint: {hint}")));
    }

    /// Returns whether further results are pointless, for example because the pipe was closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.error.get().is_some()
    }

    /// Fails if results were lost, unless the reader chose to stop reading.
    pub(crate) fn finish(&self) -> Result {
        match self.error.get().filter(|error| error.kind() != io::ErrorKind::BrokenPipe) {
            Some(error) => Err(Exit::Failed.because(format!("cannot write the output: {error}"))),
            None => Ok(()),
        }
    }

    /// Asks the user to confirm a destructive change by typing `answer`, unless `yes` is set.
    pub(crate) fn confirm(&self, yes: bool, warning: &str, answer: &str) -> Result {
        if yes {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            return Err(Exit::Usage.because(format!("{warning} Pass --yes to confirm.")));
        }
        let _ = write!(io::stderr(), "{}\nType `{}` to confirm: ", escape(warning), escape(answer));
        let mut typed = String::new();
        match io::stdin().read_line(&mut typed).is_ok() && typed.trim() == answer {
            true => Ok(()),
            false => Err(Exit::Usage.because("not confirmed; nothing was changed")),
        }
    }

    fn write(&self, text: &str) {
        if !self.is_closed()
            && let Err(error) = io::stdout().write_all(text.as_bytes())
        {
            let _ = self.error.set(error);
        }
    }
}

/// Returns a progress bar that clears itself. It draws only if standard error is a terminal.
pub(crate) fn progress_bar(is_wanted: bool, length: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template);
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> ");
    let bar = if is_wanted { ProgressBar::new(length) } else { ProgressBar::hidden() };
    let bar = bar.with_style(style).with_finish(ProgressFinish::AndClear);
    if template.contains("{elapsed") && !bar.is_hidden() {
        bar.enable_steady_tick(Duration::from_millis(200));
    }
    bar
}

/// Prints text on standard error, keeping its line breaks.
pub(crate) fn report(text: &str) {
    let text: String = text.lines().map(|line| escape(line) + "\n").collect();
    // If this fails, there is nowhere left to say so.
    let _ = io::stderr().write_all(text.as_bytes());
}

fn cell(text: &str) -> String {
    match text.char_indices().nth(MAX_CELL_CHARS) {
        Some((end, _)) => escape(&text[..end]) + "...",
        None if text.is_empty() => "-".to_owned(),
        None => escape(text),
    }
}
