//! Maps messages to and from CloudEvents 1.0 headers in binary mode, for services and brokers.

use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use uuid::Uuid;

use crate::v1::MessageDelivery;

const SOURCE: &str = "/accede";
/// The attribute that holds all the sender's headers. Sent as separate headers, some would act as
/// commands to a server, such as `Host` or `Nats-Rollup`.
const SENDERS_HEADERS: &str = "accedeheaders";
/// The sender's headers that are also sent separately, because other software looks for them.
const FORWARDED_HEADERS: [&str; 3] = ["content-type", "traceparent", "tracestate"];
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');
/// The end of the year 9999, after which RFC 3339 has no dates.
const LAST_MS: u64 = 253_402_300_799_999;

/// How a protocol encodes the attributes of an event.
#[derive(Clone, Copy, Debug)]
pub struct Binding {
    prefix: &'static str,
    escapes: bool,
}

impl Binding {
    /// The encoding for HTTP, gRPC and NATS, whose headers are lines of ASCII.
    pub const HTTP: Self = Self {
        prefix: "ce-",
        escapes: true,
    };
    /// The encoding for Kafka's headers, and for the fields of a Redis stream entry.
    pub const KAFKA: Self = Self {
        prefix: "ce_",
        escapes: false,
    };
    /// The encoding for AMQP.
    pub const AMQP: Self = Self {
        prefix: "cloudEvents_",
        escapes: false,
    };

    /// Returns the headers to send with a message's body.
    #[must_use]
    pub fn headers(self, message: &MessageDelivery) -> Vec<(String, String)> {
        let created = UNIX_EPOCH + Duration::from_millis(message.created_ms.min(LAST_MS));
        let (id, time) = (
            message.id(),
            humantime::format_rfc3339_millis(created).to_string(),
        );
        let attributes = [
            ("specversion", Some("1.0")),
            ("id", Some(&*id)),
            ("source", Some(SOURCE)),
            ("type", Some(&*message.topic)),
            ("time", Some(&*time)),
            ("partitionkey", message.key.as_deref()),
            (
                SENDERS_HEADERS,
                Some(&*message.headers).filter(|all| !all.is_empty()),
            ),
        ];
        let attributes = attributes.into_iter().filter_map(|(name, value)| {
            let value = if self.escapes {
                utf8_percent_encode(value?, ESCAPED).to_string()
            } else {
                value?.to_owned()
            };
            Some((format!("{}{name}", self.prefix), value))
        });
        attributes
            .chain(forwarded_headers(message.header_map()))
            .collect()
    }

    /// Parses a message from a broker, regardless of its producer. A message without an id is
    /// identified by its position in the broker, `place`. Without either, duplicates cannot be
    /// detected.
    pub fn read(
        self,
        topic: &str,
        headers: impl IntoIterator<Item = (String, String)>,
        body: Vec<u8>,
        place: Option<&str>,
    ) -> MessageDelivery {
        let headers: BTreeMap<String, String> = headers.into_iter().collect();
        let attribute = |name: &str| {
            let name = format!("{}{name}", self.prefix);
            let (_, value) = headers
                .iter()
                .find(|(known, _)| known.eq_ignore_ascii_case(&name))?;
            Some(if self.escapes {
                percent_decode_str(value).decode_utf8_lossy().into_owned()
            } else {
                value.clone()
            })
        };
        let source = attribute("source").unwrap_or_default();
        // CloudEvents ids are unique only within their source.
        let named =
            |name: &str| Uuid::new_v5(&Uuid::NAMESPACE_URL, format!("{source}#{name}").as_bytes());
        let id = match attribute("id").filter(|id| !id.is_empty()) {
            Some(id) => Uuid::parse_str(&id).unwrap_or_else(|_| named(&id)),
            None => place.map_or_else(Uuid::new_v4, named),
        };
        let time = attribute("time").and_then(|time| humantime::parse_rfc3339(&time).ok());
        let created = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        MessageDelivery {
            message_id: id.as_bytes().to_vec().into(),
            topic: topic.to_owned(),
            key: attribute("partitionkey"),
            headers: match &*source {
                SOURCE => attribute(SENDERS_HEADERS).unwrap_or_default(),
                _ => serde_json::to_string(&headers).unwrap_or_default(),
            },
            body: body.into(),
            created_ms: created.map_or(0, |created| created.as_millis() as u64),
        }
    }
}

fn forwarded_headers(headers: BTreeMap<String, String>) -> impl Iterator<Item = (String, String)> {
    let headers = headers
        .into_iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value));
    headers.filter(|(name, value)| {
        FORWARDED_HEADERS.contains(&&**name)
            && value.bytes().all(|byte| matches!(byte, b' '..=b'~'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_supplied_values_are_escaped_and_round_trip() {
        let message = MessageDelivery {
            message_id: vec![7; 16].into(),
            topic: "größe 100%".to_owned(),
            key: Some("a\r\nHost: b".to_owned()),
            headers: r#"{"Host":"b","Content-Type":"text/csv","traceparent":"a\nb"}"#.to_owned(),
            body: vec![0, 255].into(),
            created_ms: 1_700_000_000_123,
        };
        for binding in [Binding::HTTP, Binding::KAFKA, Binding::AMQP] {
            let headers = binding.headers(&message);
            assert_eq!(
                binding.read(&message.topic, headers, vec![0, 255], None),
                message
            );
        }
        let mut headers: BTreeMap<_, _> = Binding::HTTP.headers(&message).into_iter().collect();
        assert_eq!(headers["ce-partitionkey"], "a%0D%0AHost:%20b");
        assert_eq!(headers["ce-time"], "2023-11-14T22:13:20.123Z");
        headers.retain(|name, _| !name.starts_with("ce-"));
        assert_eq!(headers, [("content-type".into(), "text/csv".into())].into());
    }

    #[test]
    fn events_of_other_producers_are_identified_by_source_and_id_or_by_broker_position() {
        let id = |source: &str, id: &str, place| {
            let headers = [
                ("Ce-Source".into(), source.into()),
                ("Ce-Id".into(), id.into()),
            ];
            Binding::HTTP
                .read("t", headers, Vec::new(), place)
                .message_id
        };
        assert_eq!(id("/a", "1", Some("5")), id("/a", "1", Some("6")));
        assert_ne!(id("/a", "1", None), id("/b", "1", None));
        assert_eq!(id("", "", Some("5")), id("", "", Some("5")));
        assert_ne!(id("", "", Some("5")), id("", "", Some("6")));
        assert_ne!(id("", "", None), id("", "", None));
    }
}
