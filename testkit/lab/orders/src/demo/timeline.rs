//! When each request was sent and acknowledged, and what a restore must therefore contain.

use duractor::Timestamp;
use serde_json::Value;

use super::{check::bare, plan::steps};

/// The times of one request.
#[derive(Debug, Clone, Copy)]
pub struct Request {
    /// When its first attempt began.
    pub sent: Timestamp,
    /// When its response arrived, if it did.
    pub acknowledged: Option<Timestamp>,
}

/// Returns how many of an order's requests a history that was restored to `point` contains.
///
/// # Errors
///
/// Describes the fault unless the history is exactly the events of the order's first requests,
/// including all that were acknowledged before `point` and none that was sent after it.
pub fn restored_requests(
    order: u32,
    requests: &[Request],
    history: &[Value],
    point: Timestamp,
) -> Result<usize, String> {
    let (steps, found): (_, Vec<_>) = (steps(order), history.iter().map(bare).collect());
    let is_prefix = |count: &usize| steps.iter().take(*count).flat_map(|it| &it.events).eq(&found);
    let Some(count) = (0..=requests.len()).find(is_prefix) else {
        return Err(format!(
            "order {order} has events that its requests do not explain: {found:?}"
        ));
    };
    let (restored, missing) = requests.split_at(count);
    if let Some(late) = restored.iter().find(|request| request.sent > point) {
        let time = late.sent.since(point);
        return Err(format!("order {order} has a write that was sent {time:?} after the point"));
    }
    match missing.iter().filter_map(|request| request.acknowledged).find(|time| *time < point) {
        Some(early) => Err(format!(
            "order {order} lacks a write that was acknowledged {:?} before the point",
            point.since(early)
        )),
        None => Ok(count),
    }
}
