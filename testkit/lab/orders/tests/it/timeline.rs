//! The disaster drill's comparison of a restored order with its requests.

use duractor::Timestamp;
use orders_lab::demo::timeline::{Request, restored_requests};

use crate::prelude::*;

#[test]
fn only_the_exact_prefix_passes() {
    let request = |sent, acknowledged: Option<u64>| Request {
        sent: Timestamp(sent),
        acknowledged: acknowledged.map(Timestamp),
    };
    let requests = [request(10, Some(20)), request(30, Some(40)), request(50, None)];
    // The first request has three events, and the others have one each.
    let events: Vec<_> = steps(0).into_iter().flat_map(|step| step.events).collect();
    let check = |count, point| restored_requests(0, &requests, &events[..count], Timestamp(point));

    assert_eq!((check(0, 5), check(3, 35), check(4, 35)), (Ok(0), Ok(1), Ok(2)));
    assert_eq!((check(4, 99), check(5, 99)), (Ok(2), Ok(3)));
    assert!(check(3, 41).unwrap_err().contains("acknowledged 1ms before"));
    assert!(check(4, 29).unwrap_err().contains("sent 1ms after"));
    assert!(check(2, 15).unwrap_err().contains("do not explain"), "a part of a request");
    assert!(check(6, 99).unwrap_err().contains("do not explain"), "a request that was not sent");
}
