//! Implements `accede dev`: a coordinator in a temporary directory, with a proxy for each database server.

mod banner;
mod control;
mod database;
mod databases;
mod dialect;
mod home;
mod leftovers;
mod names;
mod prepare;
mod resume;
mod server;
mod session;
mod settle;
mod snapshot;
mod url;

use std::{
    env,
    future::pending,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use accede_proto::v1::GetStatusRequest;
use accede_server::{
    Left,
    config::{Place, Settings},
    limits::MIN_SEGMENT_BYTES,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use tempfile::TempDir;
use tokio::sync::oneshot;
use uuid::Uuid;

use self::{
    banner::Banner,
    control::{Control, Subscribe},
    dialect::Kind,
    home::{Home, PREFIX},
    names::Names,
    server::{Common, Server},
    url::DatabaseUrl,
};
use crate::{
    args::{Dev, MySqlOptions, ProxyMode},
    check_config,
    client::{Coordinator, Target},
    failure::Failure,
    output::{self, Output},
    serve::{self, Signals},
    text,
};

/// The file in which a run leaves its random secret to the next.
const SECRET: &str = "secret";

/// The secret that signs calls to loopback URLs.
struct Secret {
    text: String,
    is_random: bool,
}

/// Runs a coordinator in a temporary directory, and the proxies, until a signal arrives.
///
/// # Errors
/// See [`serve::until_stopped`]. Also if a database is unreachable, or belongs to another
/// coordinator. Passing `--data-dir` is a usage error.
pub(crate) async fn run(given: &Dev, output: Output) -> Result<(), Failure> {
    let urls = given.database.iter().map(|url| DatabaseUrl::parse(url));
    let urls = urls.collect::<Result<Vec<_>, _>>()?;
    check_flags(given, &urls)?;
    accede_rm_agent::proxied::advise_proxy_users();
    let mut settings = settings(given)?;
    let address = fixed_address(&settings);
    let (home, mut created) = home(&mut settings, address.as_deref())?;
    let secret = secret(given, &mut settings, &home)?;
    let is_resumed = created.is_none();
    let mut keep_home = |is_needed: bool| {
        if let Some(directory) = &mut created {
            directory.disable_cleanup(is_needed || address.is_some());
        }
    };
    let (has_console, insecure) = (settings.server.has_console(), settings.server.insecure);
    let beside = async |listen: SocketAddr, signals: &mut Signals| {
        let coordinator = Target::at(&format!("http://{}", dialed(listen)));
        let control = Arc::new(Control::new(coordinator, Names::load(Arc::clone(&home))));
        if let Some(address) = &address {
            home.leave_to(address).map_err(Failure::failed)?;
        }
        keep_home(!urls.is_empty());
        let serve = async {
            // A coordinator with TLS or a clients file refuses this process's calls, but works.
            if is_resumed && let Err(reason) = resume::resume(&control, &given.subscribe).await {
                tracing::warn!(%reason, "cannot clean up after the last run");
            }
            let servers = start(given, &urls, insecure, &control, &home).await?;
            let banner = Banner {
                listen,
                control: Arc::clone(&control).serve().await?,
                has_console,
                secret: &secret,
                urls: &urls,
                servers: &servers,
            };
            banner.print(output)?;
            if given.until_stdin_closes {
                end_of_stdin().await
            } else {
                pending().await
            }
            Ok(())
        };
        let served = tokio::select! {
            served = serve => served,
            () = signals.stop_requested() => Ok(()),
        };
        if !urls.is_empty() {
            let stop = async {
                settle::wind_down(&control.coordinator).await;
                control.databases.close().await;
                let names = &control.databases.names;
                let is_database = |resource: &str| names.database_of(resource).is_some();
                let open = settle::has_branches(&control.coordinator, is_database).await;
                keep_home(open != Some(false));
            };
            tokio::select! {
                () = stop => {}
                _ = signals.again() => {}
            }
        }
        served
    };
    let left = serve::until_stopped(settings, beside).await?;
    let text = shutdown_message(&left, address.is_some(), !urls.is_empty());
    serve::print_summary(&left, &text, output)
}

/// Refuses the flags that do not apply to the kinds of the databases.
fn check_flags(given: &Dev, urls: &[DatabaseUrl]) -> Result<(), Failure> {
    let has_mysql = urls.iter().any(|url| url.kind == Kind::MySql);
    if !has_mysql && given.mysql != MySqlOptions::default() {
        return Err(crate::proxy::only_for_mysql());
    }
    if given.reads == Some(crate::args::Reads::Wait) && given.mode == ProxyMode::Xa {
        return Err(Failure::usage(
            "reads cannot wait in --mode xa; use --mode held, or remove --reads",
        ));
    }
    if given.commit_last.is_some() && given.mode != ProxyMode::Held {
        return Err(Failure::usage("--commit-last needs --mode held"));
    }
    if has_mysql && given.mode != ProxyMode::At {
        return Err(Failure::usage(
            "on MySQL and MariaDB, the proxy has only --mode at; remove --mode, or use PostgreSQL",
        ));
    }
    Ok(())
}

/// Returns the coordinator's settings, apart from its data directory.
fn settings(given: &Dev) -> Result<Settings, Failure> {
    let mut flags = given.settings.flags.iter();
    if flags.any(|(flag, _)| flag == "data-dir") {
        return Err(Failure::usage(
            "accede dev uses a temporary directory, so it takes no --data-dir; use accede serve --data-dir",
        ));
    }
    let mut settings = check_config::load(&given.settings)?;
    if settings.server.store.is_some() {
        return Err(Failure::usage(format!(
            "{}: accede dev uses a temporary directory, so it takes no store; use accede serve --store",
            settings.place_of("store")
        )));
    }
    // With a real cluster's id, it would take that cluster's open branches for abandoned ones.
    for key in ["cluster_id", "members", "tls_certificate", "clients_file"] {
        let place = settings.place_of(key);
        if place != Place::Default && !given.database.is_empty() {
            return Err(Failure::usage(format!(
                "{place}: --database does not work with {key}; remove it, or use accede serve \
                 and accede proxy"
            )));
        }
    }
    let is_default = |key| settings.place_of(key) == Place::Default;
    let (small, quiet) = (is_default("segment_bytes"), is_default("log_filter"));
    let mut set = |flag, value: &str| settings.set(flag, value).map_err(Failure::usage);
    if small {
        set("segment-bytes", &MIN_SEGMENT_BYTES.to_string())?;
    }
    if quiet {
        set("log-filter", "warn,sqlx=error")?;
    }
    settings.server.for_trials();
    Ok(settings)
}

/// What running services know the coordinator by, unless each run gets another port.
fn fixed_address(settings: &Settings) -> Option<String> {
    let (listen, cluster) = (settings.server.listen, settings.server.cluster_id?);
    (listen.port() != 0).then(|| format!("{} {cluster}", dialed(listen)))
}

/// Gives the coordinator the directory of the last run at `address`, or else a new one. Only a new
/// directory comes with a guard that deletes it.
fn home(
    settings: &mut Settings,
    address: Option<&str>,
) -> Result<(Arc<Home>, Option<TempDir>), Failure> {
    let directory = temporary_directory(settings)?;
    let new = Home::lock(directory.path()).map_err(|error| {
        let path = directory.path().display();
        Failure::failed(format!(
            "cannot lock {path}: {error}; set TMPDIR to a local directory"
        ))
    })?;
    let left = address.map_or(Ok(None), |address| new.left_to(address));
    let left = left.map_err(|_| {
        Failure::failed(format!(
            "another accede dev is using {}; stop that one, or choose another address with --listen",
            settings.server.listen
        ))
    })?;
    let (home, created) = match left {
        None => (new, Some(directory)),
        Some(left) => {
            // This comes before the start, because it is also the remedy for a damaged log.
            let notice = format!(
                "Continuing where the last run on this port ended. To start afresh, stop this one \
                 and delete {}",
                left.path().display()
            );
            output::write_line(&mut io::stderr(), &notice)?;
            (left, None)
        }
    };
    let data = home.data();
    (settings.set("data-dir", &data.to_string_lossy())).map_err(Failure::usage)?;
    Ok((Arc::new(home), created))
}

/// Chooses the secret, and lets the coordinator call loopback URLs with it.
fn secret(given: &Dev, settings: &mut Settings, home: &Home) -> Result<Secret, Failure> {
    let mut choose = |text: String, is_random| {
        let chosen = settings.server.call_loopback(&text);
        chosen.map(|()| Secret { text, is_random })
    };
    if let Some(text) = &given.secret {
        return choose(text.clone(), false)
            .map_err(|why| Failure::usage(format!("--secret: {why}")));
    }
    let variable = env::var("WEBHOOK_SECRET").ok();
    match variable
        .filter(|text| !text.is_empty())
        .map(|text| choose(text, false))
    {
        Some(Ok(secret)) => return Ok(secret),
        // The variable may be meant for another program.
        Some(Err(why)) => {
            let warning = format!("Ignoring WEBHOOK_SECRET: {why}");
            output::write_line(&mut io::stderr(), &warning)?;
        }
        None => {}
    }
    // Running services still verify calls with the last run's secret.
    if let Some(Ok(secret)) = home.read(SECRET).map(|text| choose(text, true)) {
        return Ok(secret);
    }
    // Without + and /, a double click selects all of it.
    let bytes: [u8; 24] = rand::random();
    let text = BASE64_STANDARD.encode(bytes).replace(['+', '/'], "A");
    let secret = choose(format!("whsec_{text}"), true).map_err(Failure::failed)?;
    home.write(SECRET, &secret.text).map_err(Failure::failed)?;
    Ok(secret)
}

/// Adds the subscriptions, and starts the proxies. Returns the server of each URL.
async fn start(
    given: &Dev,
    urls: &[DatabaseUrl],
    insecure: bool,
    control: &Control,
    home: &Arc<Home>,
) -> Result<Vec<Arc<Server>>, Failure> {
    // Subscribe first, or the relay would pause the topics of messages that are already waiting.
    for (topic, url) in given.subscribe.iter().cloned() {
        control.subscribe(Subscribe { topic, url }).await?;
    }
    if urls.is_empty() {
        return Ok(Vec::new());
    }
    let requires_transaction = given.require_transaction;
    crate::proxy::describe_process("accede dev", given.mode, requires_transaction, given.reads);
    let mut client = Coordinator::connect(&control.coordinator).await?;
    let status = client.operator.get_status(GetStatusRequest {}).await;
    let status = status.map_err(|status| client.failure(&status))?;
    let common = Common {
        given,
        insecure,
        coordinator: &control.coordinator,
        cluster: Uuid::from_slice(&status.get_ref().cluster_id).map_err(Failure::failed)?,
        names: Arc::clone(&control.databases.names),
        home: Arc::clone(home),
    };
    let databases = &control.databases;
    databases.start(urls, given.proxy_listen, &common).await
}

async fn end_of_stdin() {
    let (open, closed) = oneshot::channel::<()>();
    // A blocked read on one of the runtime's own threads would keep the process from exiting.
    std::thread::spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        drop(open);
    });
    let _ = closed.await;
}

/// The address at which this machine reaches a listener. Browsers refuse to connect to 0.0.0.0.
fn dialed(listen: SocketAddr) -> SocketAddr {
    if listen.ip().is_unspecified() {
        SocketAddr::from((Ipv4Addr::LOCALHOST, listen.port()))
    } else {
        listen
    }
}

/// Creates the temporary directory, falling back to the configured data directory. The container
/// image has no `/tmp`, and only its data directory is writable.
fn temporary_directory(settings: &Settings) -> Result<TempDir, Failure> {
    let created =
        TempDir::with_prefix(PREFIX).or_else(|error| match settings.place_of("data_dir") {
            Place::Default => Err(error),
            _ => TempDir::with_prefix_in(PREFIX, &settings.server.data_dir).or(Err(error)),
        });
    created.map_err(|error| {
        Failure::failed(format!(
            "cannot create a temporary directory in {}: {}; set TMPDIR to a writable directory",
            env::temp_dir().display(),
            error.kind()
        ))
    })
}

fn shutdown_message(left: &Left, has_fixed_port: bool, has_databases: bool) -> String {
    let open = left.undecided + left.unfinished + left.stuck;
    let count = text::count(open, "transaction");
    match open {
        0 if has_fixed_port => "Stopped. No transactions are left unfinished.".to_owned(),
        _ if has_fixed_port => format!(
            "Stopped with {count} unfinished. The next start on this port rolls back what is \
             undecided, and finishes the rest."
        ),
        0 => "Stopped. No transactions were open, and no data was kept.".to_owned(),
        _ if has_databases => format!(
            "Stopped with {count} unfinished. The next start finishes the SQL, but pending \
             calls to services are lost."
        ),
        _ => format!(
            "Stopped with {count} still open, which can no longer be finished: recreate the \
             services' databases."
        ),
    }
}
