//! Golden bytes of the stored events and states, and of the transmitted commands.

use super::{
    barrier::{Arrive, Await, Barriers, Gathered, Gathering, Leave},
    leases::{End, Renew},
    permits::{Acquire, Blocked, Changed, Inspect, Release, Sweep, Table},
};
use crate::{Command, EventSourced, golden, schema::golden_command};

const SESSION: u128 = (1 << 64) + 2;
const NODE: u64 = (2 << 32) + 1;

#[test]
fn event_encodings_are_stable() {
    let acquired = Changed::Acquired {
        session: SESSION,
        era: 1,
        number: 300,
        permits: 2,
        token: 7,
        label: "me".into(),
        node: NODE,
        ttl_ms: 10_000,
        since_ms: 5,
    };
    let released = Changed::Released { session: SESSION, era: 1, number: 300, lost: true };
    golden(&[
        (&[acquired], "Acquired", 1, "01026d658180808020ac0202828080808080808080020507904e"),
        (&[released], "Released", 1, "0101ac0282808080808080808002"),
        (&[Changed::Sized { permits: 3 }], "Sized", 1, "03"),
    ]);
    let arrived =
        Gathered::Arrived { session: SESSION, era: 1, number: 300, parties: 3, ttl_ms: 10_000 };
    golden(&[
        (&[arrived], "Arrived", 1, "01ac020382808080808080808002904e"),
        (&[Gathered::Opened {}], "Opened", 1, ""),
        (&[Gathered::Broken {}], "Broken", 1, ""),
    ]);
}

#[track_caller]
fn stable(command: impl Command, row: &str) {
    golden_command(&[(&command, 1, row)]);
}

#[test]
fn command_encodings_are_stable() {
    let (session, era, number, ttl_ms) = (SESSION, 1, 300, 10_000);
    let label = "me".to_owned();
    let acquire =
        Acquire { session, era, number, permits: 2, of: 3, wait_ms: 0, ttl_ms, label, node: NODE };
    stable(acquire, "Acquire:01026d658180808020ac02030282808080808080808002904e00");
    stable(Release { session, era, number }, "Release:01ac0282808080808080808002");
    stable(Inspect {}, "Look:");
    stable(Sweep {}, "Sweep:");
    stable(Blocked {}, "Blocked:");
    let waits = vec![("duractor.lock".to_owned(), "a".to_owned(), 299, 5)];
    let renew = Renew { session, era, ttl_ms, next: 300, wanted: vec![1, 299], waits };
    stable(
        renew,
        "Renew:01ac0282808080808080808002904e010d6475726163746f722e6c6f636b0161ab02050201ab02",
    );
    stable(End { session }, "End:82808080808080808002");
    let arrive = Arrive { session, era, number, parties: 3, ttl_ms };
    stable(arrive, "Arrive:01ac020382808080808080808002904e");
    stable(Leave { session, era, number }, "Leave:01ac0282808080808080808002");
    stable(Await { session, era, number }, "Await:01ac0282808080808080808002");
}

#[test]
fn state_encodings_are_stable() {
    // Two holders, each with a ticket, permits, token, label, node, lease and time.
    let table = [3, 2, 9, 0, 1, 2, 7, 0, 0, 99, 5, 8, 0, 1, 1, 8, 0, 0, 99, 6];
    let decoded: Table = postcard::from_bytes(&table).unwrap();
    assert_eq!(postcard::to_allocvec(&decoded).unwrap(), table);
    // One arrived party, and a past generation as older releases store it.
    let old = [1, 2, 1, 8, 0, 2, 99, 1, 0, 2, 8, 0, 1, 9, 0, 1, 1];
    let mut gathering: Gathering = postcard::from_bytes(&old).unwrap();
    assert_eq!(postcard::to_allocvec(&gathering).unwrap(), old);
    Barriers::apply(&mut gathering, &Gathered::Broken {});
    let new = [2, 0, 0, 2, 0, 2, 8, 0, 1, 9, 0, 1, 1, 1, 2, 0, 0, 99, 8, 0, 2, 0];
    assert_eq!(postcard::to_allocvec(&gathering).unwrap(), new);
}
