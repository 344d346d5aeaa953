//! Implements `accede serve`, which runs the daemon in the foreground.

use std::{
    io::{self, IsTerminal as _},
    net::SocketAddr,
    time::Duration,
};

use accede_server::{
    Error, Left, Server,
    config::{LogFormat, Settings},
};
use serde::Serialize;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::sleep,
};
use tracing_subscriber::EnvFilter;

use crate::{
    console,
    failure::Failure,
    log_text::{EscapedFields, EscapedJson},
    output::{self, Output},
    text,
};

/// The default log filter for openraft, which logs every election and vote although only its
/// warnings concern an operator. Some of its modules warn about each heartbeat to a member that is
/// down, which the daemon itself reports once. A user's filter for the same module takes
/// precedence.
const QUIET: &str = "openraft=warn,openraft::replication=off,openraft::core=off,\
                     openraft::engine::handler::replication_handler=off";

/// Signals that arrive within this time of each other count as one.
const SAME_SIGNAL: Duration = Duration::from_millis(500);

/// What `accede serve --json` prints when it exits.
#[derive(Serialize)]
struct Ended {
    undecided: u64,
    unfinished: u64,
    stuck: u64,
}

/// Runs the daemon until a signal arrives or it fails.
///
/// # Errors
/// As [`until_stopped`].
pub(crate) async fn run(settings: Settings, output: Output) -> Result<(), Failure> {
    let wait = async |_, signals: &mut Signals| {
        signals.stop_requested().await;
        Ok(())
    };
    let left = until_stopped(settings, wait).await?;
    let text = format!(
        "Stopped cleanly. Left for the next start: {} undecided, {} unfinished, {} stuck.",
        text::count(left.undecided, "transaction"),
        left.unfinished,
        left.stuck
    );
    print_summary(&left, &text, output)
}

/// Runs the daemon until `beside` returns or the daemon fails. `beside` gets the listen address once
/// the daemon is serving.
///
/// # Errors
/// An invalid log filter is a usage error. A refused start or a failed log is a failure.
pub(crate) async fn until_stopped(
    settings: Settings,
    beside: impl AsyncFnOnce(SocketAddr, &mut Signals) -> Result<(), Failure>,
) -> Result<Left, Failure> {
    log_to_stderr(&settings.log_filter, settings.log_format)?;
    let mut signals = Signals::new()?;
    let (place, version) = (settings.server.log_location(), env!("ACCEDE_VERSION"));
    match settings.server.store {
        Some(_) => tracing::info!(store = place, version, "starting"),
        None => tracing::info!(data_dir = place, version, "starting"),
    }
    let has_tls = settings.server.tls_certificate.is_some();
    let pages = |routes| console::inside(routes, has_tls);
    let server = tokio::select! {
        started = Server::start_with_console(settings.into_server(), pages) => started.map_err(failure)?,
        name = signals.next() => {
            return Err(Failure::failed(format!("{name} received before the coordinator had started")));
        }
    };
    let failed = tokio::select! {
        ended = beside(server.addr(), &mut signals) => ended.err(),
        error = server.failed() => {
            tracing::error!("{error}");
            Some(failure(error))
        }
    };
    let ended = tokio::select! {
        ended = server.shutdown() => ended,
        name = signals.again() => {
            return Err(failed.unwrap_or_else(|| Failure::failed(format!(
                "{name} received while the coordinator was stopping; nothing that was \
                 acknowledged is lost"
            ))));
        }
    };
    match (failed, ended) {
        (Some(failure), _) => Err(failure),
        (None, Err(error)) => Err(failure(error)),
        (None, Ok(left)) => Ok(left),
    }
}

/// Prints the transactions that were still open at shutdown.
///
/// # Errors
/// When stdout cannot be written.
pub(crate) fn print_summary(left: &Left, text: &str, output: Output) -> Result<(), Failure> {
    let ended = Ended {
        undecided: left.undecided,
        unfinished: left.unfinished,
        stuck: left.stuck,
    };
    output.write(&ended, text)
}

/// Classifies a server error. Settings that the server rejects are usage errors, like those
/// rejected before it starts.
fn failure(error: Error) -> Failure {
    match error {
        Error::OffLoopback { .. } | Error::Setting { .. } => Failure::usage(error),
        other => Failure::failed(other),
    }
}

pub(crate) fn log_to_stderr(filter: &str, format: LogFormat) -> Result<(), Failure> {
    let filter = EnvFilter::try_new(format!("{QUIET},{filter}"))
        .map_err(|error| Failure::usage(format!("log_filter: {error}")))?;
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr);
    let set = match format {
        LogFormat::Json => log.json().with_writer(|| EscapedJson).try_init(),
        LogFormat::Text => {
            let colour = io::stderr().is_terminal() && !output::no_colour();
            log.with_ansi(colour).fmt_fields(EscapedFields).try_init()
        }
    };
    set.map_err(Failure::failed)
}

/// Listeners for the signals that stop the daemon.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub(crate) fn new() -> Result<Self, Failure> {
        let listen = |kind| {
            signal(kind)
                .map_err(|error| Failure::failed(format!("cannot listen for signals: {error}")))
        };
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    /// Waits for a second stop signal and returns its name, ignoring duplicates that closely follow
    /// the first. The `timeout` command, for example, signals both the process and its group, so
    /// the daemon receives each signal twice.
    pub(crate) async fn again(&mut self) -> &'static str {
        sleep(SAME_SIGNAL).await;
        // A new listener only receives signals that arrive from now on.
        if let Ok(signals) = Self::new() {
            *self = signals;
        }
        self.next().await
    }

    /// Waits for the next signal, and logs it.
    pub(crate) async fn stop_requested(&mut self) {
        let name = self.next().await;
        tracing::info!("{name} received, stopping cleanly");
    }

    /// Waits for the next signal and returns its name.
    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
