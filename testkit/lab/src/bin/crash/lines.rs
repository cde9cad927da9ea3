//! The worker's line-based output. Intents that the parent must know about are printed before they
//! are executed, and acknowledgements as soon as they arrive.

use std::io::{self, Write};

use serde::{Deserialize, Serialize};

use crate::mark::Mark;

/// One line of output, in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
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
        io::stdout().lock().write_all(self.text()?.as_bytes())
    }

    fn text(self) -> io::Result<String> {
        Ok(serde_json::to_string(&self)? + "\n")
    }

    /// Parses the worker's output, ignoring a last line that was truncated by the kill.
    pub(crate) fn read(printed: &str) -> Result<Vec<Line>, String> {
        let parse = |line: &str| {
            serde_json::from_str(line).map_err(|_| format!("unexpected worker output: {line:?}"))
        };
        printed.split_inclusive('\n').filter(|line| line.ends_with('\n')).map(parse).collect()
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
        let text = lines.map(|line| line.text().expect("JSON")).concat();
        assert_eq!(Line::read(&text), Ok(lines.to_vec()));
        assert_eq!(Line::read(&text[..text.len() - 1]), Ok(lines[..4].to_vec()));
        assert!(Line::read("x 1\n").is_err());
    }
}
