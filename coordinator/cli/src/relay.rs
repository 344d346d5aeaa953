//! Implements `accede relay`, a standalone agent that sends a database's messages.

mod probes;

use std::time::Duration;

use accede_proto::v1::ListMessagesRequest;
use accede_rm_agent::{
    AtPool, AtPoolBuilder, RmAgent, RmAgentBuilder, mariadb,
    message::{Broker, waiting},
    sqlite,
};
use accede_server::config::LogFormat;

use crate::{
    args::{AgentOptions, Relay},
    failure::Failure,
    output::Output,
    schema::failure,
    serve::{Signals, log_to_stderr},
};

/// How often the command checks whether its relay has stopped.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Number of consecutive checks that must find the relay stopped before the command exits. A
/// database is briefly read-only during a switchover.
const CHECKS_BEFORE_EXIT: u32 = 20;

/// Sends messages until a signal arrives.
///
/// # Errors
/// The database is not set up, its name belongs to another database, the broker would lose
/// messages, or the relay may not delete the messages that it has sent.
pub(crate) async fn run(given: &Relay, coordinator: &str, output: Output) -> Result<(), Failure> {
    let url = &given.url;
    let (agent, name) = agent_builder(&given.agent, url, "relay", coordinator, output)?;
    accede_link::process::set_command(accede_link::process::Command {
        kind: "relay",
        name: name.to_owned(),
        ..Default::default()
    });
    // Query the outbox first, because an agent would wait silently for a missing table.
    let outbox = waiting(url, &ListMessagesRequest::default()).await;
    outbox.map_err(|error| failure(&error))?;
    let agent = with_database(agent.expect_messages(), name, given)?
        .start()
        .await;
    let agent = agent.map_err(|error| failure(&error))?;
    let mut signals = Signals::new()?;
    let http = match given.http_listen {
        Some(address) => {
            Some(probes::serve(address, &agent, name, given.agent.to.is_none()).await?)
        }
        None => None,
    };
    tracing::info!(
        database = name,
        http = http.map(tracing::field::display),
        "sending messages"
    );
    let ended = tokio::select! {
        _ = signals.next() => Ok(()),
        reason = stopped(&agent, name) => Err(Failure::failed(reason)),
    };
    agent.shutdown().await;
    ended?;
    output.write(&serde_json::json!({"stopped": name}), "Stopped cleanly.")
}

/// Waits until the relay has stayed stopped for a while, and returns the reason.
async fn stopped(agent: &RmAgent, database: &str) -> String {
    let mut checks = 0;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        match agent.relay_stopped(database) {
            Some(reason) if checks == CHECKS_BEFORE_EXIT => return reason,
            Some(_) => checks += 1,
            None => checks = 0,
        }
    }
}

fn with_database(
    agent: RmAgentBuilder,
    name: &str,
    given: &Relay,
) -> Result<RmAgentBuilder, Failure> {
    let (url, connections) = (&given.url, given.agent.phase_two_connections);
    match url.split(':').next() {
        // Always assume a pooler: the outbox statements cost the same either way, so the relay
        // works behind one without a flag.
        Some("postgres" | "postgresql") => {
            Ok(agent.postgres_pool(name, postgres_pool(&given.agent, url).behind_pooler()))
        }
        _ if given.agent.behind_pooler || given.agent.undo_url.is_some() => Err(Failure::usage(
            "--behind-pooler and --undo-url are only for PostgreSQL; omit them",
        )),
        Some("sqlite") => Ok(agent.sqlite_pool(
            name,
            sqlite::AtPool::builder(url).phase_two_connections(connections),
        )),
        _ => Ok(agent.mariadb_pool(
            name,
            mariadb::AtPool::builder(url).phase_two_connections(connections),
        )),
    }
}

pub(crate) fn postgres_pool(given: &AgentOptions, url: &str) -> AtPoolBuilder {
    let mut pool = AtPool::builder(url).phase_two_connections(given.phase_two_connections);
    if let Some(url) = &given.undo_url {
        pool = pool.undo_url(url);
    }
    if given.behind_pooler {
        pool.behind_pooler()
    } else {
        pool
    }
}

/// Sets up logging, and returns an agent builder without a database, along with the name for the
/// database at `url`.
///
/// # Errors
/// When a URL is invalid, or the database has no name.
pub(crate) fn agent_builder<'a>(
    given: &'a AgentOptions,
    url: &'a str,
    service: &str,
    coordinator: &str,
    output: Output,
) -> Result<(RmAgentBuilder, &'a str), Failure> {
    let format = if output.json {
        LogFormat::Json
    } else {
        LogFormat::Text
    };
    log_to_stderr("info", format)?;
    let mut agent = RmAgent::builder(service)
        .coordinator(coordinator)
        .sweep_fences();
    if let Some(broker) = &given.to {
        agent = agent.broker(Broker::new(broker).map_err(Failure::usage)?);
    }
    // Validate the URL before deriving a name from it. In a malformed URL, that name could be part
    // of the password.
    if !url.starts_with("sqlite:") {
        url.parse::<accede_connect::DatabaseUrl>()
            .map_err(Failure::usage)?;
    }
    let name = given
        .name
        .as_deref()
        .map(str::trim)
        .or_else(|| last_path_segment(url));
    let name = name.ok_or_else(|| {
        Failure::usage("the URL does not end with a database name; specify one with --name")
    })?;
    Ok((agent, name))
}

/// Returns the last segment of a URL's path, and never a part of its password.
fn last_path_segment(url: &str) -> Option<&str> {
    let (scheme, place) = url.split('?').next()?.trim().split_once("://")?;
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
    fn database_name_is_the_last_segment_of_its_url() {
        for (url, name) in [
            ("sqlite://orders.db", Some("orders.db")),
            (
                "postgres://app:secret@host/orders?sslmode=require",
                Some("orders"),
            ),
            ("postgres://app:sec/ret@host", None),
            ("mysql://host:3306", None),
            ("mysql://host/orders\r\n", Some("orders")),
        ] {
            assert_eq!(last_path_segment(url), name, "{url}");
        }
    }
}
