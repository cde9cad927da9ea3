//! The client for NATS JetStream.

mod connect;
mod reader;
mod subject;

use std::{collections::BTreeMap, fmt::Display, sync::Arc};

use async_nats::{
    ConnectOptions, HeaderMap, HeaderName, HeaderValue,
    connection::State,
    jetstream::{
        self, Context, ErrorCode,
        context::{GetStreamErrorKind, PublishError, PublishErrorKind},
        stream::{RetentionPolicy, Stream},
    },
};
use duractor::{
    broker::{Bounds, Broker, BrokerError, BrokerFuture, Fetched, Message},
    config::NatsSection,
};
use futures_util::{StreamExt, TryStreamExt, stream, stream::BoxStream};
use tokio::sync::Mutex;

use self::{connect::Connector, reader::Reader};
use crate::settings::SettingError;

/// The most messages that one call publishes at a time.
const IN_FLIGHT: usize = 256;

/// A [`Broker`] for NATS JetStream. It connects when it is first used, and clones share the
/// connection.
///
/// A topic is a stream with limits retention, which has one partition. A record's key is its subject
/// without the first token, and a message is published to `STREAM.KEY`. Dots, spaces and wildcards in
/// a key are percent-encoded.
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
pub struct Nats(Arc<(Connector, Mutex<Option<Context>>)>);

fn unavailable(error: impl Display) -> BrokerError {
    BrokerError::Unavailable(error.to_string())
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

    /// Like [`new`](Self::new), with a function that changes the options of each connection.
    ///
    /// # Errors
    ///
    /// Fails like `new`.
    pub fn with_options(
        section: &NatsSection,
        adjust: impl Fn(ConnectOptions) -> ConnectOptions + Send + Sync + 'static,
    ) -> Result<Self, SettingError> {
        Ok(Self(Arc::new((Connector::new(section, Box::new(adjust))?, Mutex::default()))))
    }

    async fn context(&self) -> Result<Context, BrokerError> {
        let (connector, current) = &*self.0;
        let mut current = current.lock().await;
        // The client would reconnect by itself, but would not say why that fails.
        current.take_if(|it| it.client().connection_state() != State::Connected);
        Ok(match &*current {
            Some(context) => context.clone(),
            None => current.insert(jetstream::new(connector.connect().await?)).clone(),
        })
    }

    async fn stream(&self, name: &str) -> Result<Stream, BrokerError> {
        self.context().await?.get_stream(name).await.map_err(|error| match error.kind() {
            GetStreamErrorKind::JetStream(it) if it.error_code() == ErrorCode::STREAM_NOT_FOUND => {
                BrokerError::NotFound(name.to_owned())
            }
            _ => unavailable(error),
        })
    }

    /// Returns a stream that keeps its messages after they are read, with its bounds.
    async fn readable(&self, name: &str) -> Result<(Stream, Bounds), BrokerError> {
        let stream = self.stream(name).await?;
        let info = stream.cached_info();
        if info.config.retention != RetentionPolicy::Limits {
            return Err(BrokerError::Rejected(format!(
                "the stream {name:?} needs limits retention"
            )));
        }
        if info.config.max_messages_per_subject > 0 && !info.config.discard_new_per_subject {
            return Err(BrokerError::Rejected(format!(
                "the stream {name:?} has a limit per subject, which would remove unread records; \
                 limit it by age or size instead"
            )));
        }
        // The replicas of a stream without a leader may answer with old bounds.
        if info.cluster.as_ref().is_some_and(|it| it.leader.is_none()) {
            return Err(unavailable(format!("the stream {name:?} has no leader")));
        }
        let (first, end) = (info.state.first_sequence.max(1), info.state.last_sequence + 1);
        let topic_id = Some(info.created.unix_timestamp_nanos() as u64);
        Ok((stream, Bounds { first, end, topic_id }))
    }

    async fn send(
        &self,
        context: &Context,
        topic: &str,
        message: Message,
    ) -> Result<(), BrokerError> {
        let subject = subject::of(topic, message.key.as_deref().unwrap_or_default());
        let headers = headers(topic, &message)?;
        let sent =
            context.publish_with_headers(subject, headers, message.value.unwrap_or_default());
        match async { sent.await?.await }.await {
            Ok(_) => Ok(()),
            Err(error) if is_too_large(&error) => Err(BrokerError::Rejected(error.to_string())),
            Err(error) if error.kind() == PublishErrorKind::StreamNotFound => {
                self.stream(topic).await?;
                Err(unavailable(format!(
                    "the stream {topic:?} has no leader, or lacks the subjects {topic}.>"
                )))
            }
            Err(error) => Err(unavailable(error)),
        }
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

fn headers(topic: &str, message: &Message) -> Result<HeaderMap, BrokerError> {
    let mut headers = HeaderMap::new();
    let mut add = |name: &str, value: &str| {
        let parsed = name.parse::<HeaderName>().ok().zip(value.parse::<HeaderValue>().ok());
        let invalid = || BrokerError::Rejected(format!("NATS cannot carry the header {name:?}"));
        parsed.map(|(name, value)| headers.append(name, value)).ok_or_else(invalid)
    };
    add("Nats-Expected-Stream", topic)?;
    for (name, value) in &message.headers {
        add(name, value)?;
        // The binding of CloudEvents for NATS has its own name for this.
        if name.eq_ignore_ascii_case("content-type") {
            add("ce-datacontenttype", value)?;
        }
    }
    for (name, value) in &message.attributes {
        let value = subject::attribute(value);
        add(&format!("ce-{name}"), &value)?;
        if name == "id" {
            add("Nats-Msg-Id", &value)?;
        }
    }
    Ok(headers)
}

impl Broker for Nats {
    fn partitions<'a>(&'a self, topic: &'a str) -> BrokerFuture<'a, u32> {
        Box::pin(async { self.readable(topic).await.map(|_| 1) })
    }

    fn bounds<'a>(&'a self, topic: &'a str, _: u32) -> BrokerFuture<'a, Bounds> {
        Box::pin(async { Ok(self.readable(topic).await?.1) })
    }

    fn read(
        &self,
        topic: &str,
        _: u32,
        from: u64,
    ) -> BoxStream<'static, Result<Fetched, BrokerError>> {
        let (nats, topic) = (self.clone(), topic.to_owned());
        let open = async move {
            let max_payload = nats.context().await?.client().max_payload();
            let (stream, bounds) = nats.readable(&topic).await?;
            let reader = Reader::open(stream, from..bounds.end, max_payload).await?;
            let next = async |mut it: Reader| Ok(Some((it.next().await?, it)));
            Ok(stream::try_unfold(reader, next))
        };
        stream::once(open).try_flatten().boxed()
    }

    fn publish<'a>(&'a self, topic: &'a str, messages: Vec<Message>) -> BrokerFuture<'a, ()> {
        Box::pin(async move {
            // JetStream stores a message although an earlier one has failed, so each key has only
            // one in flight.
            let (context, mut by_key) = (&self.context().await?, BTreeMap::<_, Vec<_>>::new());
            messages.into_iter().for_each(|it| by_key.entry(it.key.clone()).or_default().push(it));
            let in_order = |messages: Vec<Message>| async move {
                for message in messages {
                    self.send(context, topic, message).await?;
                }
                Ok(())
            };
            stream::iter(by_key.into_values().map(Ok))
                .try_for_each_concurrent(IN_FLIGHT, in_order)
                .await
        })
    }
}
