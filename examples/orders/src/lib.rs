//! An order service built on Duractor. Orders are durable entities, and there is no database.
//!
//! Start with [`domain`], which is the application. [`http`], [`error`] and [`connections`] expose
//! it over HTTP, [`serve()`] runs it on a single node or in a cluster, and [`demo`] kills it and
//! checks that nothing is lost.
//!
//! [`payment`] is the activity through which an order charges a card. [`listing`] queries orders
//! through a read model, and [`feed`] streams their events. `gateway` serves generated clients.
//! With the feature `kafka` or `nats`, `brokers` reads deposits and publishes the accounts' events.
//!
//! [`checkout`] is a saga over several entities: a customer's [`account`], the order and the
//! [`depot`]. It ends with a notice in the [`outbox`], which a cluster singleton sends to an
//! external service. [`invoices`] is a file protected by a lock, [`leader`] contains the work that
//! only the leader does, and [`shop`] exposes all of these over HTTP.

pub mod account;
#[cfg(any(feature = "kafka", feature = "nats"))]
mod brokers;
pub mod certs;
pub mod checkout;
pub mod demo;
pub mod depot;
pub mod domain;
pub mod error;
pub mod feed;
mod gateway;
pub mod http;
pub mod invoices;
pub mod leader;
pub mod listing;
mod metadata;
#[cfg(feature = "otlp")]
pub mod otlp;
pub mod outbox;
pub mod payment;
mod reporting;
mod serve;
pub mod shop;
pub mod web;

pub use duractor_admin::http as connections;
pub use serve::{Listening, Mode, Outside, kinds, serve, serve_configured, serve_member};
