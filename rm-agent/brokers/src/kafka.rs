//! Kafka support: a topic maps to a Kafka topic, a key selects the partition, and a subscription is
//! a consumer group.

mod group;
mod position;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use accede_proto::{cloud_event::Binding, secret::HOW_TO_ENCODE, v1::MessageDelivery};
use async_trait::async_trait;
use futures_util::future::try_join_all;
use rdkafka::{
    ClientConfig,
    admin::{AdminClient, AdminOptions, ResourceSpecifier},
    client::DefaultClientContext,
    config::FromClientConfig,
    error::{KafkaError, RDKafkaErrorCode as Code},
    message::{Header, OwnedHeaders},
    producer::{FutureProducer, FutureRecord},
};
use tokio::task::spawn_blocking;
use url::Url;

use self::group::Group;
use crate::{Address, Error, Kind, Receiver, Refused, Sender, host_and_port, limits, unavailable};

type Admin = Arc<Client<AdminClient<DefaultClientContext>>>;

pub(crate) struct Kafka;

#[async_trait]
impl Kind for Kafka {
    async fn sender(&self, address: &Address) -> Result<Box<dyn Sender>, Error> {
        // Use the Java client's partitioner, so that all producers map a key to the same partition.
        let settings = [
            ("enable.idempotence", "true"),
            ("acks", "all"),
            ("partitioner", "murmur2_random"),
            ("linger.ms", "1"),
        ];
        Ok(Box::new(Producer {
            producer: client(&address.url, &settings)?,
            admin: Arc::new(client(&address.url, &[])?),
            is_durable: address.is_durable,
            checked_topics: HashSet::new(),
        }))
    }

    async fn receiver(
        &self,
        address: &Address,
        topic: &str,
        name: &str,
    ) -> Result<Box<dyn Receiver>, Error> {
        check(
            &Arc::new(client(&address.url, &[])?),
            topic,
            address.is_durable,
        )
        .await?;
        Ok(Box::new(Group::new(&address.url, topic, name)?))
    }
}

/// A Kafka client that is dropped on a separate thread. Closing it blocks, and takes long if the
/// broker is unreachable.
struct Client<T: Send + 'static>(Option<T>);

impl<T: Send> std::ops::Deref for Client<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("only `drop` takes the client")
    }
}

impl<T: Send> Drop for Client<T> {
    fn drop(&mut self) {
        let client = self.0.take();
        std::thread::spawn(move || drop(client));
    }
}

/// Creates a client with the librdkafka settings in the URL's query. `settings`, which safety
/// depends on, override them.
fn client<T: FromClientConfig + Send>(
    url: &Url,
    settings: &[(&str, &str)],
) -> Result<Client<T>, Error> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", host_and_port(url));
    config.extend(url.query_pairs().into_owned());
    config.set("allow.auto.create.topics", "false");
    for (name, value) in settings {
        config.set(*name, *value);
    }
    config
        .create()
        .map(|client| Client(Some(client)))
        .map_err(|error| {
            let why = match error {
                // Omit the setting's name, which may be the rest of a password that contains an
                // ampersand.
                KafkaError::ClientConfig(_, why, name, _)
                    if why.contains("No such") && !name.contains('.') =>
                {
                    format!("one of them is unknown; {HOW_TO_ENCODE}")
                }
                // Omit the value, which may be a password.
                KafkaError::ClientConfig(_, why, ..) => why,
                other => other.to_string(),
            };
            let hint = if why.contains("OpenSSL") || why.contains("No provider for SASL") {
                "; TLS and SCRAM need a build with the feature kafka-tls"
            } else {
                ""
            };
            Error::Unfit(format!("invalid settings in the Kafka URL: {why}{hint}"))
        })
}

/// Refuses a topic that is missing, or that could lose acknowledged messages. Returns whether all
/// of its partitions take writes now.
async fn check(admin: &Admin, topic: &str, is_durable: bool) -> Result<bool, Error> {
    let unfit = |why: &str| Err(Error::Unfit(format!("Kafka topic {topic:?} {why}")));
    if !topic
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))
    {
        return unfit(
            "has an invalid name; use only letters, digits, dots, dashes and underscores",
        );
    }
    let (admin_client, name) = (Arc::clone(admin), topic.to_owned());
    let metadata = spawn_blocking(move || {
        admin_client
            .inner()
            .fetch_metadata(Some(&name), limits::REQUEST)
    });
    let metadata = metadata.await.map_err(unavailable)?.map_err(unavailable)?;
    let (replicas, in_sync): (Vec<_>, Vec<_>) = metadata
        .topics()
        .iter()
        .flat_map(|topic| topic.partitions())
        .map(|partition| match partition.leader() {
            ..0 => (partition.replicas().len(), 0),
            _ => (partition.replicas().len(), partition.isr().len()),
        })
        .unzip();
    let Some(replicas) = replicas.into_iter().min() else {
        return unfit("does not exist or is not visible to this user; create it");
    };
    let (wanted, options) = ([ResourceSpecifier::Topic(topic)], AdminOptions::new());
    let described = admin
        .describe_configs(&wanted, &options)
        .await
        .map_err(unavailable)?;
    let entries = described
        .into_iter()
        .flatten()
        .flat_map(|topic| topic.entries);
    let settings: HashMap<_, _> = entries
        .filter_map(|entry| Some((entry.name, entry.value?)))
        .collect();
    let setting = |name: &str| settings.get(name).map_or("", String::as_str);
    let copies = replicas.min(setting("min.insync.replicas").parse().unwrap_or(1));
    if settings.is_empty() && !is_durable {
        unfit(
            "has settings that this user cannot read; grant the user DescribeConfigs, or add durable=true to the URL",
        )
    } else if setting("cleanup.policy").contains("compact") {
        unfit(
            "would lose messages: it keeps only the last message for each key; set \
         cleanup.policy=delete",
        )
    } else if setting("unclean.leader.election.enable") == "true" {
        unfit(
            "would lose messages: an out-of-sync replica can become its leader; set \
             unclean.leader.election.enable=false",
        )
    } else if copies < 2 && setting("flush.messages") != "1" && !is_durable {
        unfit(
            "would lose messages: it acknowledges writes that are only in one machine's \
             memory; add replicas and set min.insync.replicas=2, or set flush.messages=1, or add \
             durable=true to the URL if the service replicates in another way",
        )
    } else {
        Ok(in_sync.iter().all(|count| *count >= copies))
    }
}

struct Producer {
    producer: Client<FutureProducer>,
    admin: Admin,
    is_durable: bool,
    /// The topics that were found to exist and not to lose acknowledged messages.
    checked_topics: HashSet<String>,
}

impl Producer {
    async fn produce(&self, message: &MessageDelivery) -> Result<Result<(), Refused>, Error> {
        let mut headers = OwnedHeaders::new();
        for (key, value) in &Binding::KAFKA.headers(message) {
            headers = headers.insert(Header {
                key,
                value: Some(value),
            });
        }
        let mut record = FutureRecord::to(&message.topic)
            .payload(&message.body[..])
            .headers(headers);
        record.key = message.key.as_deref();
        let Err((error, _)) = self.producer.send(record, limits::REQUEST).await else {
            return Ok(Ok(()));
        };
        let reason = format!("Kafka refused the message: {error}");
        match error.rdkafka_error_code() {
            Some(Code::MessageSizeTooLarge | Code::MessageBatchTooLarge | Code::InvalidRecord) => {
                Ok(Err(Refused::Never(reason)))
            }
            Some(
                Code::TopicAuthorizationFailed
                | Code::InvalidTopic
                | Code::InvalidTimestamp
                | Code::PolicyViolation,
            ) => Ok(Err(Refused::ForNow(reason))),
            _ => Err(unavailable(error)),
        }
    }
}

#[async_trait]
impl Sender for Producer {
    async fn send(
        &mut self,
        messages: &[MessageDelivery],
    ) -> Result<Vec<Result<(), Refused>>, Error> {
        let mut unfit = HashMap::new();
        for MessageDelivery { topic, .. } in messages {
            if self.checked_topics.contains(topic) || unfit.contains_key(topic) {
                continue;
            }
            match check(&self.admin, topic, self.is_durable).await {
                Ok(true) => drop(self.checked_topics.insert(topic.clone())),
                // The client would retry such a message until the whole batch has timed out.
                Ok(false) => {
                    let why = format!(
                        "Kafka topic {topic:?} has a partition with too few in-sync replicas; \
                         start the servers that hold it"
                    );
                    unfit.insert(topic, Refused::ForNow(why));
                }
                Err(Error::Unfit(why)) => drop(unfit.insert(topic, Refused::ForNow(why))),
                Err(error) => return Err(error),
            }
        }
        let sending = messages.iter().map(|message| async {
            match unfit.get(&message.topic) {
                Some(refused) => Ok(Err(refused.clone())),
                None => self.produce(message).await,
            }
        });
        let mut outcomes = try_join_all(sending).await?;
        // Kafka refuses whole batches, so resend each refused message alone to find the faulty
        // ones.
        for (message, outcome) in messages.iter().zip(&mut outcomes) {
            if matches!(outcome, Err(Refused::Never(_))) {
                *outcome = self.produce(message).await?;
            }
        }
        Ok(outcomes)
    }
}
