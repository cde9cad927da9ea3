//! Deposits from a message broker, and the accounts' events for it.

use clap::Args;
use duractor::{
    NodeBuilder,
    broker::{Broker, Source, publish},
    config::Config,
};

use crate::account::{Accounts, Deposit};

/// Options for a broker. The configuration has its other settings.
#[derive(Args, Debug, Clone, Default)]
#[group(skip)]
pub(crate) struct Options {
    /// Read deposits from the topic `deposits` of this Kafka cluster, and publish the accounts'
    /// events to `account-events`. Set this, or kafka.servers, on all nodes.
    #[cfg(feature = "kafka")]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    kafka: Vec<String>,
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
    /// Connects the accounts to the broker that the flags or the configuration name, if any.
    pub(crate) fn add(
        &self,
        mut node: NodeBuilder,
        mut config: Config,
    ) -> Result<NodeBuilder, Box<dyn std::error::Error>> {
        #[cfg(feature = "kafka")]
        config.kafka.servers.extend(self.kafka.clone());
        #[cfg(feature = "nats")]
        if let Some(url) = &self.nats {
            config.nats.url = url.clone().into();
        }
        match (config.kafka.servers.is_empty(), config.nats.url.expose().is_empty()) {
            (true, true) => {}
            (false, false) => return Err("this service uses either Kafka or NATS, not both".into()),
            #[cfg(feature = "kafka")]
            (false, _) => node = connect(node, duractor_brokers::Kafka::new(&config.kafka)?),
            #[cfg(feature = "nats")]
            (_, false) => node = connect(node, duractor_brokers::Nats::new(&config.nats)?),
            #[cfg(not(all(feature = "kafka", feature = "nats")))]
            _ => return Err("this program was built without the feature for that broker".into()),
        }
        Ok(node)
    }
}
