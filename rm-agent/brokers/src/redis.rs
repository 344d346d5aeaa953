//! Redis support: a topic is a stream of the same name, and a subscription is a consumer group that
//! tracks its position.

use std::time::Duration;

use accede_proto::{cloud_event::Binding, v1::MessageDelivery};
use async_trait::async_trait;
use redis::{
    AsyncCommands as _, AsyncConnectionConfig, Client, ErrorKind, InfoDict, RedisError,
    RedisResult, Value,
    aio::MultiplexedConnection,
    cmd,
    streams::{StreamId, StreamInfoGroupsReply, StreamReadOptions, StreamReadReply},
};

use crate::{Address, Error, Kind, Receiver, Refused, Sender, limits, tls, unavailable};

/// The field of a stream entry that holds the message's body.
const BODY: &str = "data";

/// The advice for a user that lacks a permission. `-@dangerous` removes `INFO`, without which a
/// failover that lost messages would go unnoticed.
const GRANT: &str = "grant +info +xadd +xread +xgroup +xinfo and the topics' keys with ACL SETUSER";

pub(crate) struct Redis;

#[async_trait]
impl Kind for Redis {
    async fn sender(&self, address: &Address) -> Result<Box<dyn Sender>, Error> {
        let mut connection = connect(address).await?;
        let replication_identity = replication_identity(&mut connection).await?;
        Ok(Box::new(Writer {
            connection,
            replication_identity,
        }))
    }

    async fn receiver(
        &self,
        address: &Address,
        topic: &str,
        name: &str,
    ) -> Result<Box<dyn Receiver>, Error> {
        let mut connection = connect(address).await?;
        let made: RedisResult<()> = connection.xgroup_create_mkstream(topic, name, "0").await;
        made.or_else(|error| match error.code() {
            Some("BUSYGROUP") => Ok(()),
            _ => Err(classify_error(&error)),
        })?;
        let all: StreamInfoGroupsReply = connection
            .xinfo_groups(topic)
            .await
            .map_err(|error| classify_error(&error))?;
        let group = all.groups.into_iter().find(|group| group.name == name);
        let group = group.ok_or_else(|| unavailable(format!("the group {name:?} was removed")))?;
        Ok(Box::new(Reader {
            connection,
            topic: topic.to_owned(),
            group: group.name,
            last: group.last_delivered_id,
        }))
    }
}

async fn connect(Address { url, is_durable }: &Address) -> Result<MultiplexedConnection, Error> {
    if url.scheme() == "rediss" {
        tls::ensure_default_provider();
    }
    let client = Client::open(url.as_str()).map_err(|error| classify_error(&error))?;
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(limits::REQUEST))
        .set_response_timeout(Some(limits::ANSWER));
    let connection = client
        .get_multiplexed_async_connection_with_config(&config)
        .await;
    let mut connection = connection.map_err(|error| classify_error(&error))?;
    let info: InfoDict = cmd("INFO")
        .query_async(&mut connection)
        .await
        .map_err(|error| classify_error(&error))?;
    let info_field = |name| info.get::<String>(name).unwrap_or_default();
    let why = if info_field("loading") == "1" {
        return Err(unavailable("Redis is still loading its data"));
    } else if info_field("aof_enabled") != "1" && !is_durable {
        "it does not log its writes; set appendonly yes, or add durable=true to the URL if the \
         service keeps them in another way"
    } else if info_field("maxmemory_policy").starts_with("allkeys") {
        "it evicts streams when its memory is full; set maxmemory-policy noeviction"
    } else {
        return Ok(connection);
    };
    Err(Error::Unfit(format!("Redis would lose messages: {why}")))
}

/// Returns the server's role and replication id. They change when the server becomes a replica,
/// which replaces its data, or when a proxy switches to another server.
async fn replication_identity(
    connection: &mut MultiplexedConnection,
) -> Result<[Option<String>; 2], Error> {
    let info: RedisResult<InfoDict> = cmd("INFO").arg("replication").query_async(connection).await;
    let info = info.map_err(|error| classify_error(&error))?;
    Ok(["role", "master_replid"].map(|name| info.get(name)))
}

fn classify_error(error: &RedisError) -> Error {
    match (error.kind(), error.code()) {
        (_, Some("NOPERM")) => Error::Unfit(format!(
            "the Redis user lacks a permission: {error}; {GRANT}"
        )),
        (ErrorKind::AuthenticationFailed | ErrorKind::InvalidClientConfig, _)
        | (_, Some("NOAUTH")) => Error::Unfit(format!(
            "cannot use Redis with this URL: {error}; correct the URL"
        )),
        (_, Some("WRONGTYPE")) => Error::Unfit(
            "Redis has a key with the topic's name that is not a stream; rename one of them"
                .to_owned(),
        ),
        _ => unavailable(error),
    }
}

struct Writer {
    connection: MultiplexedConnection,
    replication_identity: [Option<String>; 2],
}

#[async_trait]
impl Sender for Writer {
    async fn send(
        &mut self,
        messages: &[MessageDelivery],
    ) -> Result<Vec<Result<(), Refused>>, Error> {
        let mut all = redis::pipe();
        for message in messages {
            all.xadd(&message.topic, "*", &Binding::KAFKA.headers(message))
                .arg(BODY)
                .arg(&message.body[..]);
        }
        let answers = self
            .connection
            .send_packed_commands(&all, 0, messages.len())
            .await;
        let read = |answer: Value| match answer.extract_error() {
            Ok(_) => Ok(Ok(())),
            // After a failover, only a new connection reaches the primary.
            Err(error) if error.code() == Some("READONLY") => Err(unavailable(error)),
            Err(error) if error.code() == Some("NOPERM") => {
                Ok(Err(Refused::ForNow(classify_error(&error).to_string())))
            }
            Err(error) => Ok(Err(Refused::ForNow(format!(
                "Redis refused the message: {error}"
            )))),
        };
        answers
            .map_err(unavailable)?
            .into_iter()
            .map(read)
            .collect()
    }

    /// Redis can lose a confirmed message for a while even with `appendfsync always`: replication
    /// is asynchronous, and a lagging replica may not even be connected.
    fn settles_after(&self) -> Duration {
        limits::REDIS_SETTLES
    }

    async fn is_unbroken(&mut self) -> Result<(), Error> {
        if replication_identity(&mut self.connection).await? == self.replication_identity {
            Ok(())
        } else {
            Err(unavailable(
                "Redis has changed its role or its replication id",
            ))
        }
    }
}

/// Reads the stream directly instead of through its group, which would deliver a dead reader's
/// pending entries after later ones.
struct Reader {
    connection: MultiplexedConnection,
    topic: String,
    group: String,
    last: String,
}

impl Reader {
    fn read(&mut self, entry: StreamId) -> MessageDelivery {
        let body = entry.get(BODY).unwrap_or_default();
        let names = entry.map.keys().filter(|name| *name != BODY);
        let headers = names.filter_map(|name| Some((name.clone(), entry.get(name)?)));
        let message = Binding::KAFKA.read(&self.topic, headers, body, Some(&entry.id));
        self.last = entry.id;
        message
    }
}

#[async_trait]
impl Receiver for Reader {
    async fn next(&mut self) -> Result<Vec<MessageDelivery>, Error> {
        let wait = limits::RECEIVE_WAIT.as_millis() as usize;
        let options = StreamReadOptions::default()
            .count(limits::RECEIVE_BATCH)
            .block(wait);
        let read: RedisResult<Option<StreamReadReply>> = self
            .connection
            .xread_options(&[&self.topic], &[&self.last], &options)
            .await;
        let streams = read
            .map_err(|error| classify_error(&error))?
            .unwrap_or_default()
            .keys;
        let entries = streams.into_iter().flat_map(|stream| stream.ids);
        Ok(entries.map(|entry| self.read(entry)).collect())
    }

    async fn acknowledge(&mut self) -> Result<(), Error> {
        self.connection
            .xgroup_setid(&self.topic, &self.group, &self.last)
            .await
            .map_err(|error| classify_error(&error))
    }
}
