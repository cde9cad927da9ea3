//! The client for NATS JetStream.

mod connect;
mod connection;
mod consumer;
mod direct;
mod reader;
mod streams;

use std::{collections::BTreeMap, sync::Arc};

use async_nats::{
    ConnectOptions, HeaderMap, HeaderName, HeaderValue,
    jetstream::{
        self, ErrorCode,
        context::{PublishError, PublishErrorKind},
    },
};
use duractor::{
    broker::{Bounds, Broker, BrokerError, BrokerFuture, Fetched, Message},
    config::NatsSection,
};
use futures_util::{StreamExt, TryStreamExt, stream, stream::BoxStream};
use tokio::sync::Mutex;

use self::{
    connect::Connector,
    connection::{Connection, unavailable},
    reader::Reader,
    streams::Streams,
};
use crate::{settings::SettingError, subject};

/// The most messages that one call publishes at a time.
const IN_FLIGHT: usize = 256;

/// A [`Broker`] for NATS JetStream. It connects when it is first used, and clones share the
/// connection.
///
/// A topic is a stream with limits retention, which has one partition. A record's key is its subject
/// without the first token, and a message is published to `STREAM.KEY`. Dots, white space, control
/// characters and wildcards in a key are percent-encoded, and so is a `%` that would be read as
/// such an escape. All other characters stand for themselves.
///
/// # Examples
///
/// ```
/// use duractor::config::Loader;
/// use duractor_brokers::Nats;
///
/// let config = Loader::new().set("nats.url", "nats://localhost:4222").load()?;
/// let nats = Nats::with_options(&config.nats, |options| options.name("billing"))?;
/// # Ok::<(), duractor::BoxError>(())
/// ```
#[derive(Clone)]
pub struct Nats {
    connector: Arc<Connector>,
    connection: Arc<Mutex<Option<Connection>>>,
    streams: Arc<Streams>,
}

impl Nats {
    /// Creates a client from the `[nats]` section of the configuration.
    ///
    /// # Errors
    ///
    /// Fails if a setting is missing or invalid, or a file that it names cannot be read.
    pub fn new(section: &NatsSection) -> Result<Self, SettingError> {
        Self::with_options(section, |options| options)
    }

    /// Like [`new`](Self::new), with a function that changes the options of each connection. If
    /// it sets an event callback, a missing permission is reported only as a timeout.
    ///
    /// # Errors
    ///
    /// Fails like `new`.
    pub fn with_options(
        section: &NatsSection,
        adjust: impl Fn(ConnectOptions) -> ConnectOptions + Send + Sync + 'static,
    ) -> Result<Self, SettingError> {
        let connector = Arc::new(Connector::new(section, Box::new(adjust))?);
        Ok(Self { connector, connection: Arc::default(), streams: Arc::default() })
    }

    async fn connection(&self) -> Result<Connection, BrokerError> {
        let mut current = self.connection.lock().await;
        current.take_if(|it| !it.is_usable());
        Ok(match &*current {
            Some(connection) => connection.clone(),
            None => current.insert(self.connector.connect().await?).clone(),
        })
    }
}

async fn send(connection: &Connection, topic: &str, message: Message) -> Result<(), BrokerError> {
    let subject = subject::of(topic, message.key.as_deref().unwrap_or_default());
    let (headers, payload) = (headers(&message)?, message.value.unwrap_or_default());
    let sent = connection.jetstream.publish_with_headers(subject, headers, payload);
    match connection.answer(|| topic.to_owned(), async { sent.await?.await }).await? {
        // The header `Nats-Expected-Stream` would be stored, and older mirrors would check it again.
        Ok(ack) if ack.stream == topic => Ok(()),
        Ok(ack) => Err(unavailable(format!(
            "the subjects {topic}.> belong to the stream {:?} instead of {topic:?}",
            ack.stream
        ))),
        Err(error) if is_too_large(&error) => Err(BrokerError::Rejected(error.to_string())),
        Err(error) if error.kind() == PublishErrorKind::StreamNotFound => {
            if let Err(missing @ BrokerError::NotFound(_)) = streams::get(connection, topic).await {
                return Err(missing);
            }
            Err(unavailable(format!(
                "the stream {topic:?} has no leader, or lacks the subjects {topic}.>"
            )))
        }
        Err(error) => Err(unavailable(error)),
    }
}

fn is_too_large(error: &PublishError) -> bool {
    const CODES: [ErrorCode; 2] =
        [ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM, ErrorCode::STREAM_HEADER_EXCEEDS_MAXIMUM];
    let cause =
        std::error::Error::source(error).and_then(|it| it.downcast_ref::<jetstream::Error>());
    error.kind() == PublishErrorKind::MaxPayloadExceeded
        || cause.is_some_and(|it| CODES.contains(&it.error_code()))
}

fn headers(message: &Message) -> Result<HeaderMap, BrokerError> {
    let mut headers = HeaderMap::new();
    let mut add = |name: &str, value: &str| {
        let parsed = name.parse::<HeaderName>().ok().zip(value.parse::<HeaderValue>().ok());
        let invalid = || BrokerError::Rejected(format!("NATS cannot carry the header {name:?}"));
        parsed.map(|(name, value)| headers.append(name, value)).ok_or_else(invalid)
    };
    for (name, value) in &message.headers {
        add(name, value)?;
        // The binding of CloudEvents for NATS has its own name for this.
        if name.eq_ignore_ascii_case("content-type") {
            add("ce-datacontenttype", value)?;
        }
    }
    for (name, value) in &message.attributes {
        add(&format!("ce-{name}"), &subject::attribute(value))?;
    }
    if let Some(id) = &message.deduplication_id {
        add("Nats-Msg-Id", &subject::attribute(id))?;
    }
    Ok(headers)
}

impl Broker for Nats {
    fn partitions<'a>(&'a self, topic: &'a str) -> BrokerFuture<'a, u32> {
        Box::pin(async { self.bounds(topic, 0).await.map(|_| 1) })
    }

    fn bounds<'a>(&'a self, topic: &'a str, _: u32) -> BrokerFuture<'a, Bounds> {
        Box::pin(async { Ok(self.streams.readable(&self.connection().await?, topic).await?.1) })
    }

    fn read(
        &self,
        topic: &str,
        _: u32,
        from: u64,
    ) -> BoxStream<'static, Result<Fetched, BrokerError>> {
        let (nats, topic) = (self.clone(), topic.to_owned());
        let open = async move {
            let reader =
                Reader::open(nats.connection().await?, nats.streams, (&topic, from)).await?;
            let next = async |mut it: Reader| Ok(Some((it.next().await?, it)));
            Ok(stream::try_unfold(reader, next))
        };
        stream::once(open).try_flatten().boxed()
    }

    fn publish<'a>(&'a self, topic: &'a str, messages: Vec<Message>) -> BrokerFuture<'a, ()> {
        Box::pin(async move {
            // JetStream stores a message although an earlier one has failed, so each key has only
            // one in flight.
            let (connection, mut by_key) =
                (&self.connection().await?, BTreeMap::<_, Vec<_>>::new());
            messages.into_iter().for_each(|it| by_key.entry(it.key.clone()).or_default().push(it));
            let in_order = |messages: Vec<Message>| async move {
                for message in messages {
                    send(connection, topic, message).await?;
                }
                Ok(())
            };
            stream::iter(by_key.into_values().map(Ok))
                .try_for_each_concurrent(IN_FLIGHT, in_order)
                .await
        })
    }
}
