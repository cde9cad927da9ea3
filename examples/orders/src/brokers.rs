//! Deposits from a message broker, and the accounts' events for it.

use clap::Args;
use duractor::{
    BoxError, NodeBuilder,
    broker::{Broker, Source, publish},
    config::Config,
};

use crate::account::{Accounts, Deposit};

/// Options for a broker. The configuration has its other settings.
#[derive(Args, Default)]
#[group(skip)]
pub(crate) struct Options {
    /// Read deposits from the topic `deposits` of this Kafka cluster, and publish the accounts'
    /// events to `account-events`. Set this, or kafka.servers, on all nodes.
    #[cfg(feature = "kafka")]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    kafka: Vec<String>,
    /// Authenticate to Kafka with the bearer token in this file, which is read again every 5 s.
    #[cfg(feature = "kafka")]
    #[arg(long, value_name = "FILE")]
    kafka_token_file: Option<std::path::PathBuf>,
    /// Read deposits from the stream `deposits` of this NATS server, and publish the accounts'
    /// events to `account-events`. Set this, or nats.url, on all nodes.
    #[cfg(feature = "nats")]
    #[arg(long, value_name = "URL")]
    nats: Option<String>,
}

fn connect(node: NodeBuilder, broker: impl Broker + Clone) -> NodeBuilder {
    let deposits = Source::json::<Accounts, Deposit>(broker.clone(), "deposits");
    let events = publish::<Accounts>(broker, "account-events");
    node.source(deposits).project(events)
}

impl Options {
    #[cfg(feature = "kafka")]
    #[allow(clippy::disallowed_methods, reason = "a real broker is never simulated")]
    fn kafka(
        &self,
        config: &Config,
    ) -> Result<impl Broker + Clone + use<>, duractor_brokers::SettingError> {
        use std::time::{Duration, SystemTime};

        use duractor_brokers::{Kafka, Token};

        let Some(file) = self.kafka_token_file.clone() else { return Kafka::new(&config.kafka) };
        Kafka::with_tokens(&config.kafka, move || {
            let expires = SystemTime::now() + Duration::from_secs(10);
            let token = std::fs::read_to_string(&file).map(|it| Token::new(it.trim(), expires));
            async { Ok(token?) }
        })
    }

    /// Connects the accounts to the broker that the flags or the configuration name, if any.
    pub(crate) fn add(&self, node: NodeBuilder, config: &Config) -> Result<NodeBuilder, BoxError> {
        let mut config = config.clone();
        #[cfg(feature = "kafka")]
        config.kafka.servers.extend(self.kafka.clone());
        #[cfg(feature = "nats")]
        if let Some(url) = &self.nats {
            config.nats.url = url.clone().into();
        }
        match (config.kafka.servers.is_empty(), config.nats.url.expose().is_empty()) {
            (true, true) => Ok(node),
            (false, false) => Err("this service uses either Kafka or NATS, not both".into()),
            #[cfg(feature = "kafka")]
            (false, _) => Ok(connect(node, self.kafka(&config)?)),
            #[cfg(feature = "nats")]
            (_, false) => Ok(connect(node, duractor_brokers::Nats::new(&config.nats)?)),
            #[cfg(not(all(feature = "kafka", feature = "nats")))]
            _ => Err("this program was built without the feature for that broker".into()),
        }
    }
}
