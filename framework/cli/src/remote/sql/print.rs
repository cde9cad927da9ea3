//! Printing the result of a query.

use serde_json::Value;

use super::database::Answer;
use crate::{
    failure::{Exit, Result},
    output::Output,
    parse::is_number,
    text::{count, escape},
};

fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}

pub(super) fn table(out: &Output, Answer { columns, rows, .. }: &Answer) {
    let cell = |value: &Value| if value == "" { value.to_string() } else { text(value) };
    let cells = rows.iter().map(|row| row.iter().map(cell).collect());
    out.columns([columns.clone()].into_iter().chain(cells));
    out.note(count(rows.len(), "row"));
}

/// Prints an object for each row. Columns with the same name are told apart by underscores.
pub(super) fn json(out: &Output, Answer { columns, rows, .. }: &Answer) {
    let mut names = Vec::<String>::new();
    for mut name in columns.iter().cloned() {
        while names.contains(&name) {
            name.push('_');
        }
        names.push(name);
    }
    let names = Vec::from_iter(names.into_iter().map(Value::from));
    for row in rows.iter().take_while(|_| !out.is_closed()) {
        let members = names.iter().zip(row).map(|(name, value)| format!("{name}:{value}"));
        out.json_text(&format!("{{{}}}", Vec::from_iter(members).join(",")));
    }
}

/// Prints CSV in which no cell is a formula to a spreadsheet, or a command to a terminal.
pub(super) fn csv(out: &Output, Answer { columns, rows, .. }: &Answer) -> Result {
    let cell = |text: String| {
        let is_formula = text.trim_start().starts_with(['=', '+', '-', '@']) && !is_number(&text);
        let lines = Vec::from_iter(text.split('\n').map(escape)).join("\n");
        if is_formula { format!("'{lines}") } else { lines }
    };
    let value = |it: &Value| if it.is_number() { it.to_string() } else { cell(text(it)) };
    let failed = |error: &dyn std::fmt::Display| Exit::Failed.because(error);
    let mut writer = csv::Writer::from_writer(Vec::new());
    writer.write_record(columns.iter().cloned().map(cell)).map_err(|it| failed(&it))?;
    for row in rows {
        writer.write_record(row.iter().map(value)).map_err(|it| failed(&it))?;
    }
    out.lines(&String::from_utf8_lossy(&writer.into_inner().map_err(|it| failed(&it))?));
    Ok(())
}
