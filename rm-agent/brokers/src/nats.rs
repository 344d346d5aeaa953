//! NATS JetStream support: a topic is a subject of the stream named in the URL, and a subscription
//! is a durable consumer.

use std::{
    collections::HashSet,
    ops::RangeInclusive,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use accede_proto::{cloud_event::Binding, v1::MessageDelivery};
use async_nats::{
    Auth, AuthError, ConnectErrorKind, ConnectOptions, Event, HeaderMap, ServerError, header,
    jetstream::{
        self, Context, ErrorCode,
        consumer::{AckPolicy, PullConsumer, pull},
        context::{GetStreamErrorKind, PublishError, PublishErrorKind},
        stream::{
            Config, DiscardPolicy, RawMessageErrorKind, RetentionPolicy, StorageType, Stream,
        },
    },
};
use async_trait::async_trait;
use futures_util::{TryStreamExt as _, future::try_join_all};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tokio::sync::watch;
use url::Url;

use crate::{
    Address, Error, Kind, Receiver, Refused, Sender, host_and_port, limits, tls, unavailable,
};

pub(crate) struct Nats;

#[async_trait]
impl Kind for Nats {
    async fn sender(&self, address: &Address) -> Result<Box<dyn Sender>, Error> {
        Ok(Box::new(Connection::open(address).await?))
    }

    async fn receiver(
        &self,
        address: &Address,
        topic: &str,
        name: &str,
    ) -> Result<Box<dyn Receiver>, Error> {
        let connection = Connection::open(address).await?;
        is_subject(topic)
            .and_then(|()| connection.check_stored(topic))
            .map_err(Error::Unfit)?;
        // Consumer names cannot contain dots.
        let name = utf8_percent_encode(name, NON_ALPHANUMERIC)
            .to_string()
            .replace('%', "_");
        let config = pull::Config {
            durable_name: Some(name.clone()),
            filter_subject: topic.to_owned(),
            ack_policy: AckPolicy::All,
            max_ack_pending: -1,
            ..pull::Config::default()
        };
        let consumer = connection
            .stream
            .get_or_create_consumer(&name, config)
            .await;
        let consumer = consumer.map_err(unavailable)?;
        let info = consumer.cached_info();
        if info.config.filter_subject != topic || info.config.ack_policy != AckPolicy::All {
            return Err(Error::Unfit(format!(
                "NATS consumer {name} already exists with settings that do not match a \
                 subscription to {topic:?}; give the subscription another name"
            )));
        }
        let pending = info.ack_floor.stream_sequence + 1..=info.delivered.stream_sequence;
        Ok(Box::new(Consumer {
            unacknowledged: (info.num_ack_pending > 0).then_some(pending),
            deliveries: info.delivered.consumer_sequence,
            stream: connection.stream,
            topic: topic.to_owned(),
            newest: None,
            consumer,
        }))
    }
}

struct Connection {
    context: Context,
    stream: Stream,
    settles_after: Duration,
    /// The subjects to which the user was last forbidden to publish, each in quotes.
    forbidden: watch::Sender<HashSet<String>>,
}

impl Connection {
    async fn open(Address { url, is_durable }: &Address) -> Result<Self, Error> {
        let mut requires_tls = false;
        let mut settles_after = if *is_durable {
            Duration::ZERO
        } else {
            limits::NATS_SETTLES
        };
        for (name, value) in url.query_pairs() {
            match (&*name, &*value) {
                ("sync", "always") => settles_after = Duration::ZERO,
                ("tls", "required") => requires_tls = true,
                _ => {
                    return Err(Error::Unfit(format!(
                        "unrecognized option {name:?} or value in the NATS URL; use \
                         durable=true or tls=required"
                    )));
                }
            }
        }
        let options =
            single_login_options(url).tls_client_config(tls::client_config().map_err(unavailable)?);
        let options = if requires_tls {
            options.require_tls(true)
        } else {
            // Make TLS optional explicitly, because a client with a TLS configuration would
            // otherwise require it.
            options.tls_optional()
        };
        let forbidden = watch::Sender::default();
        let options = noting_forbidden(options, forbidden.clone());
        let client =
            options
                .connect(host_and_port(url))
                .await
                .map_err(|error| match error.kind() {
                    ConnectErrorKind::AuthorizationViolation => Error::Unfit(
                        "NATS refused the user or the password in the URL; correct them".to_owned(),
                    ),
                    _ => unavailable(error),
                })?;
        let (context, name) = (jetstream::new(client), url.path().trim_matches('/'));
        let stream = context.get_stream(name).await.map_err(|error| match error.kind() {
            GetStreamErrorKind::Request => unavailable(error),
            GetStreamErrorKind::JetStream(server_error) if server_error.error_code() != ErrorCode::STREAM_NOT_FOUND => unavailable(error),
            _ => Error::Unfit(format!(
                "NATS has no stream {name:?}; create one whose subjects are your topics, and name it as \
                 in nats://host:4222/STREAM"
            )),
        })?;
        if let Some(why) = loss_reason(&stream.cached_info().config) {
            return Err(Error::Unfit(format!(
                "NATS stream {name} would lose messages: {why}"
            )));
        }
        Ok(Self {
            context,
            stream,
            settles_after,
            forbidden,
        })
    }

    fn check_stored(&self, topic: &str) -> Result<(), String> {
        let Config { name, subjects, .. } = &self.stream.cached_info().config;
        if subjects.iter().any(|pattern| matches(pattern, topic)) {
            Ok(())
        } else {
            Err(format!(
                "NATS stream {name} does not store {topic:?}; add the topic to its subjects"
            ))
        }
    }

    async fn publish(&self, message: &MessageDelivery) -> Result<Result<(), Refused>, Error> {
        let named = is_subject(&message.topic).map_err(Refused::Never);
        if let Err(refused) =
            named.and_then(|()| self.check_stored(&message.topic).map_err(Refused::ForNow))
        {
            return Ok(Err(refused));
        }
        let mut headers = HeaderMap::new();
        for (name, value) in Binding::HTTP.headers(message) {
            headers.insert(name, value);
        }
        headers.insert(header::NATS_MESSAGE_ID, message.id());
        let (topic, body) = (message.topic.clone(), message.body.clone());
        let published = async {
            self.context
                .publish_with_headers(topic, headers, body)
                .await?
                .await
        };
        let mut forbidden = self.forbidden.subscribe();
        let news = forbidden.clone();
        let is_forbidden = |all: &HashSet<_>| !all.is_empty() && all.contains(&quoted(message));
        tokio::select! {
            answer = published => match answer {
                Ok(_) => Ok(Ok(())),
                // The client drops some of the server's errors when many come at once.
                Err(error) if error.kind() == PublishErrorKind::TimedOut
                    && news.has_changed().unwrap_or_default() =>
                {
                    Ok(Err(Refused::ForNow(format!("NATS did not confirm the message: {error}"))))
                }
                Err(error) => refusal(&error).map(Err),
            },
            true = async { forbidden.wait_for(is_forbidden).await.is_ok() } => {
                Ok(Err(no_permission(message)))
            }
        }
    }
}

/// NATS does not answer a message for a forbidden subject. It only reports an error on the
/// connection.
fn noting_forbidden(
    options: ConnectOptions,
    forbidden: watch::Sender<HashSet<String>>,
) -> ConnectOptions {
    options.event_callback(move |event| {
        if let Event::ServerError(ServerError::Other(text)) = event
            && let Some(subject) = text.strip_prefix("Permissions Violation for Publish to ")
        {
            forbidden.send_if_modified(|all| all.insert(subject.to_owned()));
        }
        std::future::ready(())
    })
}

/// A message's subject as the server's errors spell it.
fn quoted(message: &MessageDelivery) -> String {
    format!("{:?}", message.topic)
}

fn no_permission(message: &MessageDelivery) -> Refused {
    Refused::ForNow(format!(
        "the NATS user may not publish to {:?}; add the subject to its permissions",
        message.topic
    ))
}

/// Returns options that allow only one login, because the client's reconnects cannot be disabled.
/// After a reconnect, a buffered message could overtake one that the server lost in a restart.
fn single_login_options(url: &Url) -> ConnectOptions {
    let plain = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let mut auth = Auth::new();
    match (url.username(), url.password()) {
        ("", None) => {}
        (token, None) => auth.token = Some(plain(token)),
        (user, Some(password)) => {
            (auth.username, auth.password) = (Some(plain(user)), Some(plain(password)))
        }
    }
    let used = AtomicBool::new(false);
    let login = move |_| {
        std::future::ready(if used.swap(true, Ordering::Relaxed) {
            Err(AuthError::new("the connection was lost"))
        } else {
            Ok(auth.clone())
        })
    };
    ConnectOptions::with_auth_callback(login).max_reconnects(1)
}

fn loss_reason(stream: &Config) -> Option<&'static str> {
    let is_limited = stream.max_messages > 0 || stream.max_bytes > 0;
    if stream.storage != StorageType::File {
        Some("it is stored in memory; use file storage")
    } else if stream.retention != RetentionPolicy::Limits {
        Some("it does not retain them for future subscriptions; use the retention policy limits")
    } else if is_limited && stream.discard == DiscardPolicy::Old {
        Some("it discards old unread messages when it is full; use the discard policy new")
    } else if stream.max_messages_per_subject > 0 && !stream.discard_new_per_subject {
        Some("it keeps only the newest messages per subject; remove that limit")
    } else {
        None
    }
}

/// Checks that a topic is a valid subject. Subjects that begin with `$` are commands to the server.
fn is_subject(topic: &str) -> Result<(), String> {
    let is_invalid = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '*' | '>');
    if topic.starts_with('$') || topic.contains(is_invalid) || topic.split('.').any(str::is_empty) {
        return Err(format!(
            "topic {topic:?} is not a valid NATS subject; use words separated by dots"
        ));
    }
    Ok(())
}

fn matches(pattern: &str, subject: &str) -> bool {
    let mut words = subject.split('.');
    for wanted in pattern.split('.') {
        match words.next() {
            Some(_) if wanted == ">" => return true,
            Some(word) if wanted == "*" || wanted == word => {}
            _ => return false,
        }
    }
    words.next().is_none()
}

fn refusal(error: &PublishError) -> Result<Refused, Error> {
    let server_error = std::error::Error::source(error).and_then(|source| source.downcast_ref());
    let reason = format!("NATS refused the message: {error}");
    match (error.kind(), server_error.map(jetstream::Error::error_code)) {
        (PublishErrorKind::MaxPayloadExceeded, _)
        | (
            _,
            Some(
                ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM
                | ErrorCode::STREAM_HEADER_EXCEEDS_MAXIMUM,
            ),
        ) => Ok(Refused::Never(reason)),
        (_, Some(_)) => Ok(Refused::ForNow(reason)),
        (_, None) => Err(unavailable(error)),
    }
}

#[async_trait]
impl Sender for Connection {
    async fn send(
        &mut self,
        messages: &[MessageDelivery],
    ) -> Result<Vec<Result<(), Refused>>, Error> {
        // Refresh the stream's configuration, because the subject may have been added since.
        if messages
            .iter()
            .any(|message| self.check_stored(&message.topic).is_err())
        {
            self.stream.info().await.map_err(unavailable)?;
        }
        // Retry a forbidden subject with only one message, because the client keeps each request
        // that gets no answer.
        let (this, mut retried, mut sending) = (&*self, HashSet::new(), Vec::new());
        for message in messages {
            let waits = retried.contains(&message.topic);
            let forget = |all: &mut HashSet<_>| !all.is_empty() && all.remove(&quoted(message));
            if this.forbidden.send_if_modified(forget) {
                retried.insert(&message.topic);
            }
            sending.push(async move {
                if waits {
                    Ok(Err(no_permission(message)))
                } else {
                    this.publish(message).await
                }
            });
        }
        try_join_all(sending).await
    }

    fn settles_after(&self) -> Duration {
        self.settles_after
    }

    async fn is_unbroken(&mut self) -> Result<(), Error> {
        self.stream.info().await.map(drop).map_err(unavailable)
    }
}

struct Consumer {
    stream: Stream,
    consumer: PullConsumer,
    topic: String,
    /// The range of messages that an earlier receiver did not acknowledge. NATS would redeliver
    /// them only after later messages, so they are read from the stream first.
    unacknowledged: Option<RangeInclusive<u64>>,
    /// The consumer's delivery count. A gap shows that some messages went to another receiver.
    deliveries: u64,
    /// The newest message received. Acknowledging it also acknowledges all earlier messages.
    newest: Option<(u64, jetstream::Message)>,
}

impl Consumer {
    /// Converts a NATS message to a delivery for the agent. `position` is its sequence number and
    /// its time in the stream, because numbers are reused if a stream is recreated.
    fn read(
        &self,
        headers: Option<&HeaderMap>,
        body: &[u8],
        position: (u64, i128),
    ) -> MessageDelivery {
        let headers = headers.into_iter().flat_map(HeaderMap::iter);
        let headers = headers
            .filter_map(|(name, values)| Some((name.to_string(), values.first()?.to_string())));
        let position = format!("{}/{}", position.0, position.1);
        Binding::HTTP.read(&self.topic, headers, body.to_vec(), Some(&position))
    }

    async fn catch_up(&mut self) -> Result<Vec<MessageDelivery>, Error> {
        let mut found = Vec::new();
        while found.len() < limits::RECEIVE_BATCH
            && let Some(left) = self.unacknowledged.take()
        {
            match self
                .stream
                .get_first_raw_message_by_subject(&self.topic, *left.start())
                .await
            {
                Ok(message) if left.contains(&message.sequence) => {
                    self.unacknowledged = Some(message.sequence + 1..=*left.end());
                    let position = (message.sequence, message.time.unix_timestamp_nanos());
                    found.push(self.read(Some(&message.headers), &message.payload, position));
                }
                Err(error) if error.kind() != RawMessageErrorKind::NoMessageFound => {
                    return Err(unavailable(error));
                }
                _ => {}
            }
        }
        Ok(found)
    }

    async fn pull(&self) -> Result<Vec<jetstream::Message>, async_nats::Error> {
        let ready = self.consumer.fetch().max_messages(limits::RECEIVE_BATCH);
        let ready: Vec<_> = ready.messages().await?.try_collect().await?;
        if !ready.is_empty() {
            return Ok(ready);
        }
        let first = self
            .consumer
            .batch()
            .max_messages(1)
            .expires(limits::RECEIVE_WAIT);
        first.messages().await?.try_collect().await
    }
}

#[async_trait]
impl Receiver for Consumer {
    async fn next(&mut self) -> Result<Vec<MessageDelivery>, Error> {
        let mut found = self.catch_up().await?;
        if !found.is_empty() {
            return Ok(found);
        }
        for message in self.pull().await.map_err(unavailable)? {
            let info = message.info().map_err(unavailable)?;
            self.deliveries += 1;
            if info.consumer_sequence != self.deliveries {
                return Err(unavailable("some messages went to another receiver"));
            }
            let position = (info.stream_sequence, info.published.unix_timestamp_nanos());
            found.push(self.read(message.headers.as_ref(), &message.payload, position));
            if self
                .newest
                .as_ref()
                .is_none_or(|(newest, _)| *newest < position.0)
            {
                self.newest = Some((position.0, message));
            }
        }
        Ok(found)
    }

    async fn acknowledge(&mut self) -> Result<(), Error> {
        match self.newest.take() {
            Some((_, message)) => message.double_ack().await.map_err(unavailable),
            None => Ok(()),
        }
    }
}
