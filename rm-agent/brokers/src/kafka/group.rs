//! Reads a subscription through a Kafka consumer group.

use std::{collections::HashMap, ops::Range, sync::Arc};

use accede_proto::{cloud_event::Binding, v1::MessageDelivery};
use async_trait::async_trait;
use futures_util::StreamExt as _;
use rdkafka::{
    Message as _, Offset, TopicPartitionList,
    consumer::{Consumer as _, StreamConsumer},
    error::KafkaResult,
    message::{BorrowedMessage, Headers as _},
};
use tokio::{task::spawn_blocking, time::timeout};
use url::Url;

use super::{Client, client, position::Position};
use crate::{Error, Receiver, limits, unavailable};

pub(super) struct Group {
    consumer: Arc<Client<StreamConsumer>>,
    topic: String,
    name: String,
    /// The consumer joins the group only when messages are requested, because joining takes
    /// partitions away from other members.
    has_joined: bool,
    /// For each partition, the offset after the last record received since the last acknowledgment.
    received: HashMap<(String, i32), Offset>,
    position: Option<Position>,
}

fn read(record: &BorrowedMessage<'_>) -> MessageDelivery {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let headers = record
        .headers()
        .into_iter()
        .flat_map(|headers| headers.iter());
    let headers = headers.map(|header| {
        (
            header.key.to_owned(),
            text(header.value.unwrap_or_default()),
        )
    });
    let time = record.timestamp().to_millis().unwrap_or_default();
    let place = format!("{}/{}/{time}", record.partition(), record.offset());
    let body = record.payload().unwrap_or_default().to_vec();
    let mut message = Binding::KAFKA.read(record.topic(), headers, body, Some(&place));
    message.key = message.key.or_else(|| record.key().map(text));
    message
}

impl Group {
    pub(super) fn new(url: &Url, topic: &str, name: &str) -> Result<Self, Error> {
        let settings = [
            ("group.id", name),
            ("enable.auto.commit", "true"),
            ("enable.auto.offset.store", "false"),
            ("auto.offset.reset", "earliest"),
            ("session.timeout.ms", "10000"),
        ];
        Ok(Self {
            consumer: Arc::new(client(url, &settings)?),
            topic: topic.to_owned(),
            name: name.to_owned(),
            has_joined: false,
            received: HashMap::new(),
            position: None,
        })
    }

    /// Runs a blocking query about the topic on a blocking thread.
    async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&StreamConsumer, &str) -> KafkaResult<T> + Send + 'static,
    ) -> Result<T, Error> {
        let (consumer, topic) = (Arc::clone(&self.consumer), self.topic.clone());
        let answer = spawn_blocking(move || question(&consumer, &topic)).await;
        answer.map_err(unavailable)?.map_err(unavailable)
    }

    /// Returns the range of offsets that Kafka retains for a partition.
    async fn retained(&self, partition: i32) -> Result<Range<i64>, Error> {
        let ends = self.ask(move |consumer, topic| {
            consumer.fetch_watermarks(topic, partition, limits::REQUEST)
        });
        ends.await.map(|(low, high)| low..high)
    }
}

/// Each partition, with the group's offset if Kafka has one.
fn committed(consumer: &StreamConsumer, topic: &str) -> KafkaResult<Vec<(i32, Offset)>> {
    let metadata = consumer.fetch_metadata(Some(topic), limits::REQUEST)?;
    let mut all = TopicPartitionList::new();
    for partition in metadata
        .topics()
        .iter()
        .flat_map(|topic| topic.partitions())
    {
        all.add_partition(topic, partition.id());
    }
    let all = consumer.committed_offsets(all, limits::REQUEST)?;
    Ok(all
        .elements()
        .iter()
        .map(|one| (one.partition(), one.offset()))
        .collect())
}

#[async_trait]
impl Receiver for Group {
    async fn next(&mut self) -> Result<Vec<MessageDelivery>, Error> {
        if !std::mem::replace(&mut self.has_joined, true) {
            self.consumer
                .subscribe(&[&self.topic])
                .map_err(unavailable)?;
        }
        let consumer = Arc::clone(&self.consumer);
        let mut records = consumer.stream().ready_chunks(limits::RECEIVE_BATCH);
        let ready = timeout(limits::RECEIVE_WAIT, records.next()).await;
        let (mut messages, mut compared) = (Vec::new(), Vec::new());
        for record in ready.unwrap_or_default().into_iter().flatten() {
            let record = record.map_err(unavailable)?;
            let (partition, offset) = (record.partition(), record.offset());
            self.received
                .insert((self.topic.clone(), partition), Offset::Offset(offset + 1));
            // A gap in the offsets may mean deleted records, but Kafka's transaction markers also
            // leave gaps. Ask which offsets Kafka retains to tell the two apart.
            let expected = self.position.as_ref().and_then(|read| read.next(partition));
            let mut retained = None;
            if expected.is_some_and(|next| next < offset) && !compared.contains(&partition) {
                compared.push(partition);
                retained = Some(self.retained(partition).await?);
            }
            let is_new = self.position.as_mut().is_none_or(|position| {
                if let Some(retained) = retained {
                    position.compare(partition, retained.start.min(offset)..retained.end, offset);
                }
                position.advance(
                    partition,
                    offset,
                    record.timestamp().to_millis().unwrap_or_default(),
                )
            });
            messages.extend(is_new.then(|| read(&record)));
        }
        Ok(messages)
    }

    /// Acknowledges records by only storing their offsets. The client commits them in the
    /// background and retries on failure. A synchronous commit can block forever if the broker
    /// dies.
    async fn acknowledge(&mut self) -> Result<(), Error> {
        let offsets = TopicPartitionList::from_topic_map(&std::mem::take(&mut self.received));
        offsets
            .and_then(|offsets| self.consumer.store_offsets(&offsets))
            .map_err(unavailable)
    }

    fn forgets_position(&self) -> bool {
        true
    }

    async fn resume(&mut self, stored: Option<&str>) -> Result<(), Error> {
        let partitions = self.ask(committed).await?;
        let cluster =
            self.ask(|consumer, _| Ok(consumer.client().fetch_cluster_id(limits::REQUEST)));
        // Without the cluster id, the stored position would look like another cluster's, and be
        // overwritten.
        let cluster = cluster
            .await?
            .ok_or_else(|| unavailable("Kafka did not send its cluster id in time"))?;
        let source = format!("{cluster}/{}", self.topic);
        let mut position = Position::new(source, &self.name, stored);
        for (partition, committed) in partitions {
            let retained = self.retained(partition).await?;
            let default_offset = match committed {
                Offset::Offset(offset) => offset,
                _ => retained.start,
            };
            position.compare(partition, retained, default_offset);
        }
        self.position = Some(position);
        Ok(())
    }

    fn position(&self) -> Option<String> {
        self.position.as_ref().map(Position::to_string)
    }
}
