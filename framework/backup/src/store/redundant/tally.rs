//! Deciding from the locations' answers which write of an object counts.
//!
//! A conditional write is an election in which each location votes once, for the first copy that it
//! receives. The write with the most votes wins, and a tie goes to the higher id. It counts only
//! once no outcome of the unknown and the outstanding votes can change the winner. A location that
//! has another write is overwritten only after that, so the winner never changes.

use std::collections::BTreeMap;

use super::roster::Answer;
use crate::format::fragment::{Fragment, Layout, Write};

/// What a location has under a name.
#[derive(Clone)]
pub(super) enum Slot {
    Absent,
    Damaged,
    Has(Fragment),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The object does not exist, or too little of it is left.
    Absent,
    Found(Write),
    /// This conditional write leads, but another one could still win.
    Leading(Write),
    /// The outcome depends on locations that did not answer.
    Unknown,
}

pub(super) fn fragment_of(slot: &Answer<Slot>, write: Write) -> Option<&Fragment> {
    match slot {
        Ok(Slot::Has(fragment)) if fragment.write == write => Some(fragment),
        _ => None,
    }
}

pub(super) fn judge(layout: Layout, slots: &[Answer<Slot>]) -> Verdict {
    let mut votes = BTreeMap::<Write, usize>::new();
    let [mut absent, mut damaged, mut unknown] = [0; 3];
    for slot in slots {
        *match slot {
            Ok(Slot::Has(fragment)) => votes.entry(fragment.write).or_default(),
            Ok(Slot::Absent) => &mut absent,
            Ok(Slot::Damaged) => &mut damaged,
            Err(_) => &mut unknown,
        } += 1;
    }
    let leader = votes.iter().max_by_key(|(write, count)| (write.version, **count, write.id));
    let Some((&write, &count)) = leader else {
        let may_exist = unknown > 0 && unknown + damaged >= layout.quorum();
        return if may_exist { Verdict::Unknown } else { Verdict::Absent };
    };
    let open = absent + unknown;
    let beats = |(other, theirs): (&Write, &usize)| {
        *other == write || (count, write.id) > (theirs + open, other.id)
    };
    match write {
        Write { is_sharded: true, .. } if count >= layout.data() => Verdict::Found(write),
        Write { is_sharded: true, .. } if count + unknown < layout.data() => Verdict::Absent,
        Write { is_sharded: true, .. } => Verdict::Unknown,
        // A later version may be in the locations that did not answer.
        _ if unknown >= layout.quorum() => Verdict::Unknown,
        Write { version: 1.., .. } => Verdict::Found(write),
        _ if count > open && votes.iter().all(beats) => Verdict::Found(write),
        _ => Verdict::Leading(write),
    }
}
