//! DTM's topics. Each subscriber is stored as a URL subscription, and a message gets one branch per
//! subscriber.

use accede_core::{
    CalledBranch, Command, RemoveSubscription, Resource, Subscribe, SubscribeUrl,
    limits::MAX_PLAN_BYTES,
};
use accede_dtm::{Error, Kind, Step, TOPIC, digest, kept::Branch};

use super::{DtmService, Result, error};
use crate::wire::refusal;

/// The internal name of a DTM topic. The prefix separates it from Accede's own topics, whose
/// subscribers are called differently.
fn own_name(topic: &str) -> String {
    format!("dtm:{topic}")
}

impl DtmService {
    pub(super) async fn subscribe(&self, topic: &str, url: &str) -> Result {
        if topic.is_empty() {
            return Err(Error::Invalid("the topic is empty; specify one".to_owned()));
        }
        self.context.dtm_target(url)?;
        let subscribe = Subscribe {
            topic: own_name(topic).into(),
            name: format!("dtm:{:016x}", digest([topic, url])).into(),
        };
        self.log(Command::SubscribeUrl(SubscribeUrl {
            subscribe,
            url: url.into(),
        }))
        .await
    }

    /// Removes the subscriber with this URL, or all subscribers if there is no URL.
    pub(super) async fn unsubscribe(&self, topic: &str, url: Option<&str>) -> Result {
        let mut leaving = self.subscribers(topic)?;
        leaving.retain(|(_, known)| url.is_none_or(|url| url == known));
        if leaving.is_empty() {
            return Err(Error::Invalid(format!(
                "topic {topic} has no such subscriber; see `accede subscription list`"
            )));
        }
        for (name, _) in leaving {
            let (by, reason) = (
                "a client of DTM".to_owned(),
                "it has unsubscribed".to_owned(),
            );
            self.log(Command::RemoveSubscription(RemoveSubscription {
                name,
                by,
                reason,
            }))
            .await?;
        }
        Ok(())
    }

    /// The names and URLs of a topic's subscribers. Fails if there are none.
    fn subscribers(&self, topic: &str) -> Result<Vec<(Resource, String)>> {
        let (state, own) = (self.context.state.read(), own_name(topic));
        let of_topic = state.subscriptions().filter(|(topic, ..)| ***topic == own);
        let all: Vec<_> = of_topic
            .filter_map(|(_, name, _)| Some((name.clone(), state.url_of(name)?.to_string())))
            .collect();
        if all.is_empty() {
            Err(Error::Invalid(format!(
                "topic {topic:.128} has no subscriber; subscribe first"
            )))
        } else {
            Ok(all)
        }
    }

    /// Builds the branches of a message, with one for each subscriber of a topic.
    pub(super) fn deliveries(&self, steps: &[Step]) -> Result<Vec<CalledBranch>> {
        let (mut all, mut bytes) = (Vec::new(), 0);
        for Step { branch, .. } in steps {
            let urls = match branch.forward.strip_prefix(TOPIC) {
                Some(topic) => self
                    .subscribers(topic)?
                    .into_iter()
                    .map(|(_, url)| url)
                    .collect(),
                None => vec![branch.forward.clone()],
            };
            for (number, url) in (1..).zip(&urls) {
                let id = if urls.len() == 1 {
                    branch.id.clone()
                } else {
                    format!("{}-{number:02}", branch.id)
                };
                let called = self.called(
                    Kind::Message,
                    &Branch {
                        id,
                        forward: url.clone(),
                        ..branch.clone()
                    },
                )?;
                // Check the message's total size after each branch, because each subscriber adds a
                // copy of the payload.
                bytes += called.payload.len();
                if bytes > MAX_PLAN_BYTES {
                    return Err(error(refusal::too_large(
                        "the message for all its receivers (in bytes)",
                        bytes,
                        MAX_PLAN_BYTES,
                    )));
                }
                all.push(called);
            }
        }
        Ok(all)
    }
}
