//! An order service built on Duractor. Orders are durable entities, and there is no database.
//!
//! Start with [`domain`], which is the application. [`http`] and [`error`] expose it over HTTP.
//! [`App`] puts all parts together, and `serve` runs them on a single node or in a cluster.
//!
//! [`payment`] is the activity through which an order charges a card. `listing` queries orders
//! through a read model, and `feed` streams their events. `gateway` serves generated clients.
//! With the feature `kafka` or `nats`, `brokers` reads deposits and publishes the accounts' events.
//!
//! [`checkout`] is a saga over several entities: a customer's [`account`], the order and the
//! [`depot`]. It ends with a notice in the [`outbox`], which a cluster singleton sends to an
//! external service. [`invoices`] is a file protected by a lock, `leader` contains the work that
//! only the leader does, and `shop` exposes all of these over HTTP.

#![allow(missing_docs, reason = "field and variant names are self-explanatory")]

pub mod account;
mod app;
#[cfg(any(feature = "kafka", feature = "nats"))]
mod brokers;
pub mod certs;
pub mod checkout;
mod cli;
pub mod depot;
pub mod domain;
pub mod error;
mod feed;
mod gateway;
mod headers;
pub mod http;
pub mod invoices;
mod leader;
mod listing;
#[cfg(feature = "otlp")]
pub mod otlp;
pub mod outbox;
pub mod payment;
mod reporting;
mod serve;
mod shop;
pub mod web;

pub use self::{app::App, cli::Cli};
