//! The source and the publisher of `broker`, and the client that the environment configures.

use duractor::broker::{Broker, Message, Publisher, Route, Source};

use crate::{
    entity::{Note, Noted, Notes},
    prelude::*,
};

/// The topic of the records. It is also the role of a node that reads them.
pub(super) const IN: &str = "bench-in";
/// The topic of the events. It is also the role of a node that publishes them.
pub(super) const OUT: &str = "bench-out";

pub(super) fn connect() -> Result<Arc<dyn Broker>> {
    match Loader::new().environment().load()? {
        #[cfg(feature = "kafka")]
        config if !config.kafka.servers.is_empty() => {
            Ok(Arc::new(duractor_brokers::Kafka::new(&config.kafka)?))
        }
        #[cfg(feature = "nats")]
        config if !config.nats.url.expose().is_empty() => {
            Ok(Arc::new(duractor_brokers::Nats::new(&config.nats)?))
        }
        Config { .. } => Err("configure a broker, and build with its feature; see --help".into()),
    }
}

/// Adds what these roles ask for. The parent process has checked the broker's configuration.
pub(super) fn register(builder: NodeBuilder, roles: &[String]) -> NodeBuilder {
    let role = roles.iter().find(|role| [IN, OUT].contains(&role.as_str()));
    match role.and_then(|role| Some((role == IN, connect().ok()?))) {
        None => builder,
        Some((true, broker)) => builder.source(Source::new(broker, IN, |record| {
            let note = Note { data: record.value.clone().unwrap_or_default(), times: 1 };
            Ok(Some(Route::to::<Notes, _>(record.key_text()?, note)?))
        })),
        Some((false, broker)) => {
            let publisher = Publisher::<Noted>::new(broker, OUT, |change| {
                Ok(change
                    .event()
                    .map(|it| Message::new("application/octet-stream", it.data.clone())))
            });
            builder.project(ProjectionSpec::new(OUT, EventQuery::of::<Notes>(), publisher))
        }
    }
}
