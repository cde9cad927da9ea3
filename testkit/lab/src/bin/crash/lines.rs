//! The worker's line-based output. Intents that the parent must know about are printed before they
//! are executed, and acknowledgements as soon as they arrive.

use std::{
    fmt::Write as _,
    io::{self, Write as _},
};

use crate::mark::Mark;

/// One line of output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Line {
    /// A batch was acknowledged. Holds its entity, and the sequence number and mark of its first
    /// event.
    Appended { entity: usize, first_seq: u64, first: Mark },
    /// A deletion is about to be requested.
    Deleting { entity: usize, to: u64 },
    /// A deletion was acknowledged.
    Deleted { entity: usize, to: u64 },
    /// A command with `events` events is about to be sent.
    Asking { entity: usize, value: u64, events: u64 },
    /// A command got a reply.
    Replied { entity: usize, value: u64, reply: u64 },
}

impl Line {
    /// Prints the line immediately. The parent can rely on any line that it reads in full.
    pub(crate) fn print(self) -> io::Result<()> {
        // Use a single write to the pipe, so that nothing stays in a buffer.
        let mut text = String::with_capacity(64);
        self.write(&mut text);
        io::stdout().lock().write_all(text.as_bytes())
    }

    fn write(self, text: &mut String) {
        // Writing to a `String` cannot fail.
        let _ = match self {
            Line::Appended { entity, first_seq, first: Mark { run, batch, count, .. } } => {
                writeln!(text, "a {entity} {first_seq} {run} {batch} {count}")
            }
            Line::Deleting { entity, to } => writeln!(text, "D {entity} {to}"),
            Line::Deleted { entity, to } => writeln!(text, "d {entity} {to}"),
            Line::Asking { entity, value, events } => {
                writeln!(text, "Q {entity} {value} {events}")
            }
            Line::Replied { entity, value, reply } => {
                writeln!(text, "q {entity} {value} {reply}")
            }
        };
    }

    /// Parses the worker's output, ignoring a last line that was truncated by the kill.
    pub(crate) fn read(printed: &[u8]) -> Result<Vec<Line>, String> {
        let whole = printed.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let text = std::str::from_utf8(&printed[..whole]).map_err(|error| error.to_string())?;
        text.lines()
            .map(|line| {
                Line::parse(line).ok_or_else(|| format!("unexpected worker output: {line:?}"))
            })
            .collect()
    }

    fn parse(line: &str) -> Option<Line> {
        let (kind, rest) = line.split_once(' ')?;
        let numbers: Vec<u64> = rest.split(' ').map(str::parse).collect::<Result<_, _>>().ok()?;
        let entity = usize::try_from(*numbers.first()?).ok()?;
        Some(match (kind, &numbers[1..]) {
            ("a", &[first_seq, run, batch, count]) => {
                let (run, count) = (run.try_into().ok()?, count.try_into().ok()?);
                Line::Appended { entity, first_seq, first: Mark { run, batch, index: 0, count } }
            }
            ("D", &[to]) => Line::Deleting { entity, to },
            ("d", &[to]) => Line::Deleted { entity, to },
            ("Q", &[value, events]) => Line::Asking { entity, value, events },
            ("q", &[value, reply]) => Line::Replied { entity, value, reply },
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_round_trip_and_partial_line_is_ignored() {
        let first = Mark { run: 1, batch: 2, index: 0, count: 3 };
        let lines = [
            Line::Appended { entity: 4, first_seq: 5, first },
            Line::Deleting { entity: 6, to: 7 },
            Line::Deleted { entity: 6, to: 7 },
            Line::Asking { entity: 1, value: 8, events: 2 },
            Line::Replied { entity: 1, value: 8, reply: 9 },
        ];
        let mut text = String::new();
        lines.iter().for_each(|line| line.write(&mut text));
        assert_eq!(Line::read(text.as_bytes()), Ok(lines.to_vec()));
        assert_eq!(Line::read(&text.as_bytes()[..text.len() - 1]), Ok(lines[..4].to_vec()));
        assert!(Line::read(b"x 1\n").is_err());
    }
}
