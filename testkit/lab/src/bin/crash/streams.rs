//! The journal target's expected state, and its comparison with the actual state.

use std::collections::HashSet;

use crate::prelude::*;

/// The model of a data directory.
#[derive(Clone, Default)]
pub(crate) struct Streams {
    entities: Vec<Stream>,
}

/// The model of one entity.
#[derive(Clone, Default)]
struct Stream {
    /// Events that were acknowledged or found earlier. They must remain present.
    events: BTreeMap<u64, Mark>,
    /// Highest deletion point that was acknowledged or found earlier.
    deleted_to: u64,
    /// Highest deletion point that was requested.
    deleting_to: u64,
}

/// An entity's stream as read from the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReadStream {
    pub head: Head,
    /// The events in read order. The mark is `None` if the payload is not intact.
    pub events: Vec<(u64, Option<Mark>)>,
}

impl Streams {
    pub(crate) fn new() -> Self {
        Self { entities: (0..ENTITIES).map(|_| Stream::default()).collect() }
    }

    /// Records a worker's output.
    pub(crate) fn printed(&mut self, lines: &[Line], findings: &mut Findings) {
        for line in lines {
            match *line {
                Line::Appended { entity, first_seq, first } => {
                    findings.acked += u64::from(first.count);
                    for index in 0..first.count {
                        let mark = Mark { index, ..first };
                        let seq = first_seq + u64::from(index);
                        if let Some(before) = self.entities[entity].events.insert(seq, mark) {
                            findings.lost(1, || {
                                format!(
                                    "{entity}: sequence number {seq} was assigned to both \
                                     {before:?} and {mark:?}"
                                )
                            });
                        }
                    }
                }
                Line::Deleting { entity, to } => {
                    let stream = &mut self.entities[entity];
                    stream.deleting_to = stream.deleting_to.max(to);
                }
                Line::Deleted { entity, to } => {
                    let stream = &mut self.entities[entity];
                    stream.deleted_to = stream.deleted_to.max(to);
                }
                Line::Asking { .. } | Line::Replied { .. } => {
                    findings.other(|| format!("unexpected worker output: {line:?}"));
                }
            }
        }
    }

    /// Compares the model with the streams read after trial `run` was killed, then adopts them as
    /// the new expected state.
    pub(crate) fn compare(&mut self, run: u32, read: &[ReadStream], findings: &mut Findings) {
        let mut seen = HashSet::new();
        for (number, (stream, read)) in self.entities.iter_mut().zip(read).enumerate() {
            for (seq, mark) in &read.events {
                if let Some(mark) = mark
                    && !seen.insert((mark.run, mark.batch, mark.index))
                {
                    findings.duplicated(|| format!("{number}: {mark:?} is duplicated at {seq}"));
                }
            }
            stream.compare(number, run, read, findings);
            stream.events = read
                .events
                .iter()
                .filter_map(|(seq, mark)| mark.map(|mark| (*seq, mark)))
                .collect();
            stream.deleted_to = read.head.deleted_to.0;
            stream.deleting_to = stream.deleted_to;
        }
    }
}

impl Stream {
    fn compare(&self, number: usize, run: u32, read: &ReadStream, findings: &mut Findings) {
        let (deleted_to, last_seq) = (read.head.deleted_to.0, read.head.last_seq.0);
        if deleted_to < self.deleted_to || deleted_to > self.deleting_to.max(self.deleted_to) {
            findings.other(|| {
                format!(
                    "{number}: deleted up to {deleted_to}, but {} was acknowledged and {} was \
                     requested",
                    self.deleted_to, self.deleting_to
                )
            });
        }
        let expected = deleted_to + 1..=last_seq;
        if !read.events.iter().map(|(seq, _)| *seq).eq(expected.clone()) {
            findings.other(|| {
                let count = read.events.len();
                format!("{number}: expected events {expected:?}, found {count} events")
            });
        }
        let present: BTreeMap<u64, Option<Mark>> = read.events.iter().copied().collect();
        for (seq, mark) in self.events.range(deleted_to + 1..) {
            let found = present.get(seq).copied().flatten();
            if found != Some(*mark) {
                findings
                    .lost(1, || format!("{number}: expected {mark:?} at {seq}, found {found:?}"));
            }
        }
        self.compare_unacknowledged(number, run, &present, findings);
    }

    /// Checks that all unacknowledged events belong to complete batches of the killed trial.
    fn compare_unacknowledged(
        &self,
        number: usize,
        run: u32,
        present: &BTreeMap<u64, Option<Mark>>,
        findings: &mut Findings,
    ) {
        for (seq, mark) in present.iter().filter(|(seq, _)| !self.events.contains_key(seq)) {
            let Some(mark) = mark else {
                findings.other(|| format!("{number}: the payload at {seq} was never written"));
                continue;
            };
            let mut batch = (0..mark.count).map(|index| {
                let at = (seq + u64::from(index)).checked_sub(u64::from(mark.index));
                (at, Mark { index, ..*mark })
            });
            let whole = batch.all(|(at, mark)| {
                // The start of a batch may have been deleted since.
                at.is_some_and(|at| present.get(&at).is_none_or(|found| *found == Some(mark)))
            });
            let back = seq + u64::from(mark.count - 1 - mark.index);
            if mark.run != run || !whole || !present.contains_key(&back) {
                findings.other(|| format!("{number}: unexpected event {mark:?} at {seq}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use duractor_journal::Seq;

    use super::*;

    const FIRST: Mark = Mark { run: 1, batch: 9, index: 0, count: 2 };
    const SECOND: Mark = Mark { index: 1, ..FIRST };

    fn read(last: u64, deleted: u64, events: &[(u64, Mark)]) -> ReadStream {
        let events = events.iter().map(|(seq, mark)| (*seq, Some(*mark))).collect();
        ReadStream { head: Head { last_seq: Seq(last), deleted_to: Seq(deleted) }, events }
    }

    /// Returns the counts of lost, duplicated and other findings.
    fn findings(printed: &[Line], found: ReadStream) -> (u64, u64, u64) {
        let (mut streams, mut findings) = (Streams::new(), Findings::default());
        streams.printed(printed, &mut findings);
        streams.compare(1, &[found], &mut findings);
        (findings.lost, findings.duplicated, findings.other)
    }

    const APPENDED: Line = Line::Appended { entity: 0, first_seq: 1, first: FIRST };

    #[test]
    fn acknowledged_events_must_be_present() {
        let whole = [(1, FIRST), (2, SECOND)];
        assert_eq!(findings(&[APPENDED], read(2, 0, &whole)), (0, 0, 0));
        assert_eq!(findings(&[APPENDED], read(0, 0, &[])), (2, 0, 0));
        assert_eq!(findings(&[APPENDED], read(1, 0, &whole[..1])), (1, 0, 0));
        assert_eq!(findings(&[APPENDED], read(2, 0, &whole[..1])), (1, 0, 1), "a gap");
        let swapped = [(1, SECOND), (2, FIRST)];
        assert_eq!(findings(&[APPENDED], read(2, 0, &swapped)), (2, 0, 0));
    }

    #[test]
    fn unacknowledged_batches_must_be_atomic() {
        assert_eq!(findings(&[], read(0, 0, &[])), (0, 0, 0));
        assert_eq!(findings(&[], read(2, 0, &[(1, FIRST), (2, SECOND)])), (0, 0, 0));
        assert_eq!(findings(&[], read(1, 0, &[(1, FIRST)])), (0, 0, 1));
        let older = |index| Mark { run: 0, index, ..FIRST };
        assert_eq!(findings(&[], read(2, 0, &[(1, older(0)), (2, older(1))])), (0, 0, 2));
    }

    #[test]
    fn duplicates_are_detected() {
        let twice = [(1, FIRST), (2, SECOND), (3, FIRST), (4, SECOND)];
        assert_eq!(findings(&[APPENDED], read(4, 0, &twice)), (0, 2, 0));
    }

    #[test]
    fn only_requested_deletions_are_allowed() {
        let (deleting, deleted) =
            (Line::Deleting { entity: 0, to: 1 }, Line::Deleted { entity: 0, to: 1 });
        let rest = || read(2, 1, &[(2, SECOND)]);
        assert_eq!(findings(&[APPENDED, deleting], rest()), (0, 0, 0));
        assert_eq!(findings(&[APPENDED], rest()), (0, 0, 1));
        let whole = || read(2, 0, &[(1, FIRST), (2, SECOND)]);
        assert_eq!(findings(&[APPENDED, deleting], whole()), (0, 0, 0));
        assert_eq!(findings(&[APPENDED, deleting, deleted], whole()), (0, 0, 1));
    }
}
