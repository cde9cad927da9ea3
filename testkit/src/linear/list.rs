//! A time-ordered list of call starts and ends, from which calls can be removed and restored.

/// The start or end of a call, identified by the call's number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entry {
    Begin(usize),
    End(usize),
}

/// A position in the list. Position 0 precedes the first entry.
pub(super) type Index = usize;

/// A doubly linked list of entries. Removed calls must be restored in reverse order.
pub(super) struct List {
    entries: Vec<Entry>,
    next: Vec<Index>,
    before: Vec<Index>,
    /// Position of each call's start, and of its end if it has one.
    begins: Vec<Index>,
    ends: Vec<Option<Index>>,
    /// Number of ends still in the list.
    open: usize,
}

impl List {
    pub(super) fn new(spans: &[(u64, Option<u64>)]) -> Self {
        let begins = spans.iter().enumerate().map(|(n, (began, _))| (*began, Entry::Begin(n)));
        let ends = spans.iter().enumerate();
        let ends = ends.filter_map(|(n, (_, ended))| Some(((*ended)?, Entry::End(n))));
        let mut entries: Vec<_> = begins.chain(ends).collect();
        // Starts sort before ends at the same instant, so such calls count as overlapping.
        entries.sort_by_key(|(at, entry)| (*at, matches!(entry, Entry::End(_))));
        let count = entries.len();
        let mut list = Self {
            entries: entries.into_iter().map(|(_, entry)| entry).collect(),
            // The list is circular: position 0 follows the last entry.
            next: (0..=count).map(|place| (place + 1) % (count + 1)).collect(),
            before: (0..=count).map(|place| (place + count) % (count + 1)).collect(),
            begins: vec![0; spans.len()],
            ends: vec![None; spans.len()],
            open: 0,
        };
        for (at, entry) in list.entries.iter().enumerate() {
            match entry {
                Entry::Begin(call) => list.begins[*call] = at + 1,
                Entry::End(call) => {
                    list.ends[*call] = Some(at + 1);
                    list.open += 1;
                }
            }
        }
        list
    }

    pub(super) fn first(&self) -> Option<Index> {
        self.after(0)
    }

    pub(super) fn after(&self, place: Index) -> Option<Index> {
        Some(self.next[place]).filter(|place| *place != 0)
    }

    pub(super) fn entry(&self, place: Index) -> Entry {
        self.entries[place - 1]
    }

    /// Returns whether every completed call has been removed.
    pub(super) fn all_explained(&self) -> bool {
        self.open == 0
    }

    pub(super) fn take_out(&mut self, call: usize) {
        self.unlink(self.begins[call]);
        if let Some(end) = self.ends[call] {
            self.unlink(end);
            self.open -= 1;
        }
    }

    /// Restores the most recently removed call and returns the position of its start.
    pub(super) fn put_back(&mut self, call: usize) -> Index {
        if let Some(end) = self.ends[call] {
            self.link(end);
            self.open += 1;
        }
        self.link(self.begins[call]);
        self.begins[call]
    }

    fn unlink(&mut self, place: Index) {
        let (before, next) = (self.before[place], self.next[place]);
        self.next[before] = next;
        self.before[next] = before;
    }

    fn link(&mut self, place: Index) {
        let (before, next) = (self.before[place], self.next[place]);
        self.next[before] = place;
        self.before[next] = place;
    }
}
