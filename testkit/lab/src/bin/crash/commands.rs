//! The entity target's expected state, and its comparison with the actual state.

use crate::prelude::*;

/// A command that was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Command {
    /// Number of events that it persists.
    pub events: u64,
    /// The entity's event count after the command, if a reply was received.
    pub reply: Option<u64>,
}

/// The model of a data directory: each entity's commands, keyed by value.
pub(crate) struct Commands {
    entities: Vec<BTreeMap<u64, Command>>,
}

impl Commands {
    pub(crate) fn new() -> Self {
        Self { entities: (0..ENTITIES).map(|_| BTreeMap::new()).collect() }
    }

    /// Records a worker's output.
    pub(crate) fn printed(&mut self, lines: &[Line], findings: &mut Findings) {
        for line in lines {
            match *line {
                Line::Asking { entity, value, events } => {
                    self.entities[entity].insert(value, Command { events, reply: None });
                }
                Line::Replied { entity, value, reply } => {
                    self.record_reply(entity, value, reply, findings);
                }
                _ => findings.other(|| format!("unexpected worker output: {line:?}")),
            }
        }
    }

    /// Records a first or repeated reply to a command.
    pub(crate) fn record_reply(
        &mut self,
        entity: usize,
        value: u64,
        reply: u64,
        findings: &mut Findings,
    ) {
        let Some(command) = self.entities[entity].get_mut(&value) else {
            return findings
                .other(|| format!("{entity}: command {value} got a reply but was never sent"));
        };
        match command.reply {
            None => findings.acked += command.events,
            Some(first) if first != reply => findings
                .other(|| format!("{entity}: command {value} got reply {first} and then {reply}")),
            Some(_) => {}
        }
        command.reply.get_or_insert(reply);
    }

    /// Returns an entity's commands.
    pub(crate) fn of(&self, entity: usize) -> impl Iterator<Item = (u64, Command)> + '_ {
        self.entities[entity].iter().map(|(value, command)| (*value, *command))
    }

    /// Compares an entity's commands with the values of its events, in order. All its commands must
    /// have a reply by now.
    pub(crate) fn compare(&self, entity: usize, values: &[u64], findings: &mut Findings) {
        let mut found: BTreeMap<u64, u64> = BTreeMap::new();
        for value in values {
            *found.entry(*value).or_default() += 1;
        }
        for (value, Command { events, reply }) in self.of(entity) {
            let present = found.remove(&value).unwrap_or(0);
            if present > events {
                findings.duplicated(|| {
                    format!("{entity}: command {value} has {present} events instead of {events}")
                });
            }
            // The reply is the position at which the command's events end.
            let end = usize::try_from(reply.unwrap_or(0)).unwrap_or(0);
            let place = end.checked_sub(events as usize).and_then(|start| values.get(start..end));
            let lost = match place {
                Some(place) => place.iter().filter(|found| **found != value).count() as u64,
                None => events,
            };
            if reply.is_some() && lost > 0 {
                findings.lost(lost, || {
                    format!(
                        "{entity}: {lost} events of command {value} are not at the position in \
                         its reply {reply:?}"
                    )
                });
            }
        }
        for (value, events) in found {
            findings.other(|| {
                format!("{entity}: found {events} events of command {value}, which was never sent")
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SENT: [Line; 2] = [
        Line::Asking { entity: 0, value: 7, events: 1 },
        Line::Asking { entity: 0, value: 8, events: 2 },
    ];
    const REPLIED: [Line; 2] = [
        Line::Replied { entity: 0, value: 7, reply: 1 },
        Line::Replied { entity: 0, value: 8, reply: 3 },
    ];

    /// Returns the counts of acknowledged, lost, duplicated and other findings.
    fn findings(lines: &[Line], values: &[u64]) -> (u64, u64, u64, u64) {
        let (mut commands, mut findings) = (Commands::new(), Findings::default());
        commands.printed(lines, &mut findings);
        commands.compare(0, values, &mut findings);
        (findings.acked, findings.lost, findings.duplicated, findings.other)
    }

    #[test]
    fn command_events_appear_once_at_their_position() {
        let lines = [SENT, REPLIED].concat();
        assert_eq!(findings(&lines, &[7, 8, 8]), (3, 0, 0, 0));
        assert_eq!(findings(&lines, &[7]), (3, 2, 0, 0));
        assert_eq!(findings(&lines, &[8, 8, 7]), (3, 2, 0, 0));
        assert_eq!(findings(&lines, &[7, 8, 8, 7]), (3, 0, 1, 0));
        assert_eq!(findings(&lines, &[7, 8, 8, 9]), (3, 0, 0, 1));
    }

    #[test]
    fn repeated_command_gets_the_same_reply() {
        let again = Line::Replied { entity: 0, value: 7, reply: 2 };
        let lines = [&SENT[..], &REPLIED, &[again]].concat();
        assert_eq!(findings(&lines, &[7, 8, 8]), (3, 0, 0, 1));
    }
}
