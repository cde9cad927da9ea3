//! Clients for Duractor's [sources and publishers](duractor::broker).
//!
//! | Type | Feature | Broker |
//! |---|---|---|
//! | `Kafka` | `kafka` | Apache Kafka, through librdkafka |
//! | `Nats` | `nats` | NATS JetStream |
//!
//! Both features are off by default.

#[doc(hidden)]
pub mod fuzzing;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "nats")]
mod nats;
mod settings;
mod subject;

#[cfg(feature = "nats")]
pub use async_nats;
#[cfg(feature = "kafka")]
pub use kafka::{Kafka, Token};
#[cfg(feature = "nats")]
pub use nats::Nats;
pub use settings::SettingError;
