//! Implements `accede proxy`.

use accede_explain::safety::UNMARKED_WRITES_RUN;
use accede_link::process;
use accede_proxy::{Config, Error, HeldConfig, Isolation, MySqlConfig, Proxy};
use accede_rm_agent::mariadb;

use crate::{
    args::{self, HeldIsolation, HeldOptions, MySqlOptions, ProxyMode, Reads, with_allowed},
    failure::Failure,
    output::Output,
    relay::{agent_builder, postgres_pool},
    serve::Signals,
};

/// Runs the proxy until a signal arrives.
///
/// # Errors
/// When a setting is invalid, an address is in use, or the database is not set up.
pub(crate) async fn run(
    given: &args::Proxy,
    coordinator: &str,
    output: Output,
) -> Result<(), Failure> {
    accede_rm_agent::proxied::advise_proxy_users();
    check_scheme(&given.url)?;
    let (mysql, held) = (mysql_config(given)?, held_config(given)?);
    // The port or the socket's file tells the proxies of one host apart.
    let listen = given.listen.to_string();
    let service = format!(
        "proxy:{}",
        listen.rsplit([':', '/']).next().unwrap_or_default()
    );
    let (agent, name) = agent_builder(&given.agent, &given.url, &service, coordinator, output)?;
    describe_process(name, given.mode, given.require_transaction, given.reads);
    let mut signals = Signals::new()?;
    // Each client connection needs two file descriptors.
    accede_server::raise_file_limit();
    let start = async {
        if let Some(mysql) = &mysql {
            let agent = agent.mariadb_pool(name, mysql_pool(given)).start().await?;
            return Proxy::start_mysql(&config(given), mysql, agent, name).await;
        }
        let agent = agent.postgres_pool(name, pool(given)).start().await?;
        match &held {
            Some(held) => Proxy::start_held(&config(given), held, agent, name).await,
            None => Proxy::start(&config(given), agent, name).await,
        }
    };
    let proxy = tokio::select! {
        proxy = start => proxy.map_err(|error| failure(&error))?,
        signal = signals.next() => return Err(Failure::failed(format!("{signal} received during the start"))),
    };
    let http = proxy.http_address().map(tracing::field::display);
    tracing::info!(database = name, listen = %proxy.address(), http, "accepting connections");
    let signal = signals.next().await;
    tracing::info!(signal, "stopping once the open transactions have ended");
    let interrupted = tokio::select! {
        left = proxy.shutdown() => left,
        signal = signals.again() => return Err(Failure::failed(format!(
            "{signal} received while the proxy was stopping; open local transactions are rolled back"
        ))),
    };
    let text = match interrupted {
        0 => "Stopped cleanly.".to_owned(),
        _ => format!(
            "Stopped. Local transactions that were still open and are rolled back: {interrupted}."
        ),
    };
    output.write(
        &serde_json::json!({"stopped": name, "interrupted": interrupted}),
        &text,
    )
}

/// Applies this process's opt-outs, warns of each, and sets how `accede status` lists it.
pub(crate) fn describe_process(
    name: &str,
    mode: ProxyMode,
    requires_transaction: bool,
    reads: Option<Reads>,
) {
    let mut opted_out = Vec::new();
    if reads == Some(Reads::Nowait) {
        tracing::warn!("with --reads nowait, a write that builds on a read can lose an update");
        opted_out.push("--reads nowait");
        accede_rm_agent::proxied::accept_undecided_rows();
    }
    if !requires_transaction {
        tracing::warn!(
            "with {UNMARKED_WRITES_RUN}, a write that has lost its XID survives the rollback; see \
             docs/operations/production.md#adopting-without-an-outage"
        );
        opted_out.push(UNMARKED_WRITES_RUN);
    }
    process::set_command(process::Command {
        kind: "proxy",
        name: name.to_owned(),
        mode: match mode {
            ProxyMode::At => "at",
            ProxyMode::Xa => "xa",
            ProxyMode::Held => "held",
        },
        opted_out,
    });
}

pub(crate) fn check_scheme(url: &str) -> Result<(), Failure> {
    match url.split_once("://") {
        Some(("postgres" | "postgresql" | "mysql" | "mariadb", _)) => Ok(()),
        _ => Err(Failure::usage(
            "the proxy supports PostgreSQL, MySQL and MariaDB; its URL must start with postgres:// \
             or mysql://",
        )),
    }
}

pub(crate) fn is_mysql(url: &str) -> bool {
    matches!(url.split_once("://"), Some(("mysql" | "mariadb", _)))
}

/// The error for a flag that the proxy has only on PostgreSQL.
pub(crate) fn only_for_postgres() -> Failure {
    Failure::usage(
        "--mode xa, --mode held, --behind-pooler and --undo-url are only for PostgreSQL; omit them",
    )
}

/// The error for a flag that the proxy has only on MySQL and MariaDB.
pub(crate) fn only_for_mysql() -> Failure {
    Failure::usage(
        "the flags that --help lists under \"MySQL and MariaDB\" need a mysql:// URL; omit them",
    )
}

/// The settings for MySQL, if that is the database.
fn mysql_config(given: &args::Proxy) -> Result<Option<MySqlConfig>, Failure> {
    if !is_mysql(&given.url) {
        if given.mysql != MySqlOptions::default() {
            return Err(only_for_mysql());
        }
        return Ok(None);
    }
    if given.mode != ProxyMode::At || given.agent.behind_pooler || given.agent.undo_url.is_some() {
        return Err(only_for_postgres());
    }
    let mut mysql = MySqlConfig::default();
    mysql.requires_transaction = given.require_transaction;
    Ok(Some(mysql))
}

fn mysql_pool(given: &args::Proxy) -> mariadb::AtPoolBuilder {
    let pool = mariadb::AtPool::builder(&given.url)
        .phase_two_connections(given.agent.phase_two_connections)
        .lock_wait(given.lock_wait);
    let pool = with_allowed!(pool, given.allow_trigger, given.allow_function);
    given.mysql.apply(pool)
}

fn pool(given: &args::Proxy) -> accede_rm_agent::AtPoolBuilder {
    let pool = postgres_pool(&given.agent, &given.url).lock_wait(given.lock_wait);
    with_allowed!(pool, given.allow_trigger, given.allow_function)
}

fn config(given: &args::Proxy) -> Config {
    Config {
        url: given.url.clone(),
        listen: given.listen.clone(),
        http_listen: given.http_listen,
        mode: given.mode.into(),
        tls: given.tls_certificate.clone().zip(given.tls_key.clone()),
        insecure: given.insecure,
        max_connections: given.max_connections as usize,
        requires_transaction: given.require_transaction,
    }
}

/// The settings of held mode, if that is the mode.
fn held_config(given: &args::Proxy) -> Result<Option<HeldConfig>, Failure> {
    let flags = &given.held;
    let misuse = match given.mode {
        ProxyMode::Held if given.agent.behind_pooler => {
            "--mode held needs sessions of its own, so it cannot run behind a pooler; point the URL \
             at the database, and remove --behind-pooler"
        }
        ProxyMode::Held => "",
        ProxyMode::Xa if given.reads == Some(Reads::Wait) => {
            "reads cannot wait in --mode xa; use --mode held, or remove --reads"
        }
        _ if *flags == HeldOptions::default() => return Ok(None),
        _ => "the flags that --help lists under \"Held mode\" need --mode held",
    };
    if !misuse.is_empty() {
        return Err(Failure::usage(misuse));
    }
    let mut held = HeldConfig::default();
    held.commits_last = flags.commit_last;
    held.max_sessions = flags
        .max_held_sessions
        .map_or(held.max_sessions, Into::into);
    held.max_hold = flags.max_hold.unwrap_or(held.max_hold);
    held.lock_wait = given.lock_wait;
    if flags.isolation == Some(HeldIsolation::RepeatableRead) {
        held.isolation = Isolation::RepeatableRead;
    }
    held.reads_wait = given.reads != Some(Reads::Nowait);
    held.copied_settings.clone_from(&flags.copy_setting);
    held.peer_listen = flags.peer_listen.unwrap_or(held.peer_listen);
    held.peer_address.clone_from(&flags.peer_address);
    Ok(Some(held))
}

fn failure(error: &Error) -> Failure {
    let text = error.to_string();
    match error {
        Error::Setting(_) | Error::OffLoopback(_) => Failure::usage(text),
        _ => Failure::failed(text),
    }
}
