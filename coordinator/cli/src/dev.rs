//! Implements `accede dev`, a development coordinator that keeps no data.

use std::{
    env, io,
    net::{Ipv4Addr, SocketAddr},
};

use accede_server::{
    DEFAULT_PORT, Left,
    config::{Place, Settings},
    limits::MIN_SEGMENT_BYTES,
};
use tempfile::TempDir;

use crate::{
    args, check_config,
    failure::Failure,
    output::{self, Output},
    serve, text,
};

/// Runs a coordinator in a temporary directory until a signal arrives.
///
/// # Errors
/// See [`serve::until_stopped`]. Passing `--data-dir` is a usage error.
pub(crate) async fn run(given: &args::Settings, output: Output) -> Result<(), Failure> {
    if given.flags.iter().any(|(flag, _)| flag == "data-dir") {
        return Err(Failure::usage(
            "accede dev keeps no data, so it takes no --data-dir; use accede serve --data-dir",
        ));
    }
    let mut settings = check_config::load(given)?;
    let home = temporary_directory(&settings)?;
    let is_default = |key| settings.place_of(key) == Place::Default;
    let (small, quiet) = (is_default("segment_bytes"), is_default("log_filter"));
    let mut set = |flag, value: &str| settings.set(flag, value).map_err(Failure::usage);
    if small {
        set("segment-bytes", &MIN_SEGMENT_BYTES.to_string())?;
    }
    if quiet {
        set("log-filter", "warn")?;
    }
    // Use a subdirectory, so that `restore` does not mistake the leftovers of a killed process for
    // real data.
    set("data-dir", &home.path().join("data").to_string_lossy())?;
    settings.server.for_trials();
    let has_console = settings.server.has_console();
    let left = serve::until_stopped(settings, |address| print_banner(address, has_console)).await?;
    serve::print_summary(&left, &shutdown_message(&left), output)
}

/// Creates the temporary directory, falling back to the configured data directory. The container
/// image has no `/tmp`, and only its data directory is writable.
fn temporary_directory(settings: &Settings) -> Result<TempDir, Failure> {
    const PREFIX: &str = "accede-dev-";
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

/// Prints the listen address and the next steps. Write errors are ignored, because there is nowhere
/// to report them.
fn print_banner(listen: SocketAddr, has_console: bool) {
    // Browsers refuse to connect to 0.0.0.0.
    let address = if listen.ip().is_unspecified() {
        SocketAddr::from((Ipv4Addr::LOCALHOST, listen.port()))
    } else {
        listen
    };
    let console = if has_console {
        format!("Its console is at http://{address}/console")
    } else {
        "Its console is off; --console on serves it.".to_owned()
    };
    let elsewhere = match address.port() {
        DEFAULT_PORT => String::new(),
        _ => format!("\n  export ACCEDE_COORDINATOR=http://{address}"),
    };
    let text = format!(
        "A development coordinator is listening on http://{listen}. It keeps no data; Ctrl-C stops it.\n\
         {console}\n\
         \n\
         In another terminal:{elsewhere}\n  \
           accede example --help    Generate two small services that use it\n  \
           accede tx list           List transactions"
    );
    let _ = output::write_line(&mut io::stderr().lock(), &text);
}

fn shutdown_message(left: &Left) -> String {
    match left.undecided + left.unfinished + left.stuck {
        0 => "Stopped. No transactions were open, and no data was kept.".to_owned(),
        open => format!(
            "Stopped with {} still open, which can no longer be finished: recreate the \
             services' databases.",
            text::count(open, "transaction")
        ),
    }
}
