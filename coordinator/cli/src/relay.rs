//! Implements `accede relay`, a standalone agent that sends a database's messages.

use accede_proto::v1::ListMessagesRequest;
use accede_rm_agent::{
    RmAgent, RmAgentBuilder,
    message::{Broker, waiting},
};
use accede_server::config::LogFormat;

use crate::{
    args::{AgentOf, Relay},
    failure::Failure,
    output::Output,
    schema::failure,
    serve::{Signals, log_to_stderr},
};

/// Sends messages until a signal ends it.
///
/// # Errors
/// When the database is not prepared, its name is another's, or the broker would lose messages.
pub(crate) async fn run(given: &Relay, coordinator: &str, output: Output) -> Result<(), Failure> {
    let url = &given.url;
    let (agent, name) = agent_of(&given.agent, url, "relay", coordinator, output)?;
    // An agent would wait in silence for a table that is missing.
    let outbox = waiting(url, &ListMessagesRequest::default()).await;
    outbox.map_err(|error| failure(&error))?;
    let agent = match url.split(':').next() {
        Some("sqlite") => agent.sqlite(name, url),
        Some("mysql" | "mariadb") => agent.mariadb(name, url),
        _ => agent.postgres(name, url),
    };
    let agent = agent.start().await.map_err(|error| failure(&error))?;
    let mut signals = Signals::new()?;
    tracing::info!(database = name, "sending messages");
    signals.next().await;
    agent.shutdown().await;
    output.write(&serde_json::json!({"stopped": name}), "Stopped cleanly.")
}

/// Starts the log, and returns an agent that has no database yet, with the name for the one at `url`.
///
/// # Errors
/// When the broker's URL is invalid, or the database has no name.
pub(crate) fn agent_of<'a>(
    given: &'a AgentOf,
    url: &'a str,
    service: &str,
    coordinator: &str,
    output: Output,
) -> Result<(RmAgentBuilder, &'a str), Failure> {
    let format = match output.json {
        true => LogFormat::Json,
        false => LogFormat::Text,
    };
    log_to_stderr("info", format)?;
    let mut agent = RmAgent::builder(service).coordinator(coordinator);
    if let Some(broker) = &given.to {
        agent = agent.broker(Broker::new(broker).map_err(Failure::usage)?);
    }
    let name = given.name.as_deref().or_else(|| last_word(url));
    let name = name.ok_or_else(|| {
        Failure::usage("the URL does not end with a database name; specify one with --name")
    })?;
    Ok((agent, name))
}

/// Of the path, never of the password.
fn last_word(url: &str) -> Option<&str> {
    let (scheme, place) = url.split('?').next()?.split_once("://")?;
    let word = match place.rsplit_once('/') {
        Some((_, word)) => word,
        None if scheme == "sqlite" => place,
        None => return None,
    };
    (!word.is_empty() && !word.contains('@')).then_some(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_is_named_by_the_end_of_its_url() {
        for (url, name) in [
            ("sqlite://orders.db", Some("orders.db")),
            (
                "postgres://app:secret@host/orders?sslmode=require",
                Some("orders"),
            ),
            ("postgres://app:sec/ret@host", None),
            ("mysql://host:3306", None),
        ] {
            assert_eq!(last_word(url), name, "{url}");
        }
    }
}
