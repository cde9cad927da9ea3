//! Contract tests that every [`Transport`] implementation must pass.
//!
//! A test file implements [`Provider`] and generates one test per case:
//!
//! ```
//! use std::sync::Arc;
//! use duractor_journal::{
//!     Member, Transport,
//!     transport::{contract::Provider, memory::MemoryNetwork},
//! };
//!
//! struct Memory(MemoryNetwork);
//!
//! impl Provider for Memory {
//!     async fn start(&self, node: u32) -> Arc<dyn Transport> {
//!         self.0.start(Member::new(node, 1), &self.address(node))
//!     }
//!     async fn stop(&self, node: u32) {
//!         self.0.stop(&self.address(node));
//!     }
//!     fn address(&self, node: u32) -> String {
//!         format!("node-{node}:1")
//!     }
//!     fn hold(&self, node: u32, held: bool) {
//!         if held { self.0.hold(&self.address(node)) } else { self.0.release(&self.address(node)) }
//!     }
//! }
//!
//! duractor_journal::transport_contract!(Memory(MemoryNetwork::new()));
//! # fn main() {}
//! ```
//!
//! A case panics if the implementation violates the contract. Cases wait for events rather than for
//! fixed times. A case that hangs fails after [`GIVE_UP_AFTER`].

use std::{future::Future, sync::Arc, time::Duration};

use super::Transport;

mod cases;
mod kit;

pub use cases::*;

/// Timeout for one case, measured on Tokio's clock.
pub const GIVE_UP_AFTER: Duration = Duration::from_secs(120);

/// Creates the nodes that the suite connects. Each case gets its own provider.
///
/// The transport must accept Control frames of up to 1 KiB and allow at least 64 KiB of them in
/// flight. For Data and Bulk, the in-flight limit must be between 1 MiB and 256 MiB.
pub trait Provider: Send + Sync {
    /// Starts member `node.1`, either for the first time or after [`stop`](Self::stop).
    fn start(&self, node: u32) -> impl Future<Output = Arc<dyn Transport>> + Send;

    /// Stops a node as if its process exited. The node keeps its address.
    fn stop(&self, node: u32) -> impl Future<Output = ()> + Send;

    /// Returns the address of a node that has been started at least once.
    fn address(&self, node: u32) -> String;

    /// Pauses or resumes a node's reading from peers that connected to its
    /// [`address`](Self::address). Sessions must survive the pause.
    fn hold(&self, node: u32, held: bool);
}

/// Runs a case with a timeout.
///
/// # Panics
///
/// Panics if the case has not finished after [`GIVE_UP_AFTER`].
pub async fn guard(name: &str, case: impl Future<Output = ()>) {
    let in_time = tokio::time::timeout(GIVE_UP_AFTER, case).await;
    assert!(in_time.is_ok(), "{name} timed out");
}

/// Generates one test per case of the [suite](crate::transport::contract) in the current module.
///
/// The argument is an expression that creates a [`Provider`](crate::transport::contract::Provider)
/// and is evaluated once per test. Attributes before it replace `#[tokio::test]`.
#[macro_export]
macro_rules! transport_contract {
    ($(#[$attribute:meta])+ $provider:expr) => {
        $crate::transport_contract!(@each [$(#[$attribute])+] [$provider]
            frames_come_once_each_in_order
            channels_are_apart
            up_comes_before_frames_and_down_after
            a_restarted_peer_gets_a_new_session
            a_peer_that_does_not_read_fills_the_link
            an_unknown_peer_is_not_connected
            the_longest_frames_fit_and_no_longer
            bulk_does_not_hold_up_control
            new_receiver_learns_of_connected_peers
            forgetting_gives_up_the_link
            both_reach_each_other_over_one_session
            a_peer_is_reached_when_it_comes
            version_is_agreed_before_up
        );
    };
    ($provider:expr) => {
        $crate::transport_contract!(#[tokio::test] $provider);
    };
    (@each $attributes:tt $provider:tt $($case:ident)+) => {
        $($crate::transport_contract!(@one $attributes $provider $case);)+
    };
    (@one [$($attributes:tt)+] [$provider:expr] $case:ident) => {
        $($attributes)+
        async fn $case() {
            let provider = $provider;
            let case = $crate::transport::contract::$case(&provider);
            $crate::transport::contract::guard(stringify!($case), case).await;
        }
    };
}
