//! Tests that the stored and transmitted names of coordination events and commands do not change.
//!
//! Existing logs and nodes of older releases use these names. Rust identifiers can be renamed
//! freely, but the strings below must stay as they are.

use super::{barrier, leases, permits};
use crate::{Command, Event};

fn event_names<E: Event>() -> Vec<&'static str> {
    E::schemas().iter().map(|schema| schema.name).collect()
}

#[test]
fn event_names_are_stable() {
    assert_eq!(event_names::<barrier::Gathered>(), ["Arrived", "Opened", "Broken"]);
    assert_eq!(event_names::<leases::Nothing>(), ["Nothing"]);
    assert_eq!(event_names::<permits::Changed>(), ["Acquired", "Released", "Sized"]);
}

#[test]
fn command_names_are_stable() {
    assert_eq!(barrier::Arrive::NAME, "Arrive");
    assert_eq!(barrier::Leave::NAME, "Leave");
    assert_eq!(barrier::Await::NAME, "Await");
    assert_eq!(barrier::Sweep::NAME, "Sweep");
    assert_eq!(leases::Renew::NAME, "Renew");
    assert_eq!(leases::End::NAME, "End");
    assert_eq!(permits::Acquire::NAME, "Acquire");
    assert_eq!(permits::Release::NAME, "Release");
    assert_eq!(permits::Inspect::NAME, "Look");
    assert_eq!(permits::Sweep::NAME, "Sweep");
    assert_eq!(permits::Blocked::NAME, "Blocked");
}
