//! The `accede` binary: the coordinator daemon and the operator commands.

mod access;
mod args;
mod backup;
mod bulk_repair;
mod check_config;
mod client;
mod clock;
mod cluster;
mod console;
mod dev;
mod example;
mod failure;
mod file;
mod lock;
mod lock_run;
mod log_place;
mod log_text;
mod manual;
mod message;
mod output;
mod probe;
mod proxy;
mod relay;
mod resource;
mod restore;
mod schema;
mod serve;
mod service;
mod status;
mod stdio;
mod subscription;
mod tx;
mod tx_control;
mod view;

use std::{io, process::ExitCode};

use accede_explain::{escape, text, why};
use accede_server::config::LogFormat;
use clap::Parser as _;
use serde::Serialize;

use crate::{
    args::{Cli, Lock, Tls, Token, Verb, values::redact_arguments},
    client::Coordinator,
    failure::Failure,
    output::Output,
};

/// The daemon allocates and frees millions of small records, for which the system allocator takes
/// several times as long.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The stack of each of the runtime's threads. In an unoptimized build for arm64, a write through the
/// proxy overflows the default of 2 MiB. Only the used part occupies memory.
const STACK_BYTES: usize = 16 << 20;

/// What `--json` prints when a command failed.
#[derive(Serialize)]
struct Failed {
    error: String,
    exit_code: u8,
}

fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            // clap returns help and version output as errors too. Write failures are ignored,
            // because there is nowhere to report them.
            let text = error.to_string();
            let redacted = redact_arguments(&text);
            if redacted == text || !error.use_stderr() {
                let _ = error.print();
            } else {
                let _ = output::write_line(&mut io::stderr().lock(), redacted.trim_end());
            }
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    let output = Output::new(cli.json);
    let has_data_on_stdout =
        matches!(&cli.command, Verb::Backup(given) if stdio::is_stdout(&given.file));
    match run(cli, output) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            report(&failure, output, has_data_on_stdout);
            ExitCode::from(&failure)
        }
    }
}

fn run(cli: Cli, output: Output) -> Result<(), Failure> {
    let start = |threads| {
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_stack_size(STACK_BYTES)
            .enable_all()
            .build()
            .map_err(|error| Failure::failed(format!("cannot start: {error}")))
    };
    if let Verb::Serve(given) = &cli.command {
        // Load the settings only once, because the file may be a pipe.
        let settings = check_config::load(given)?;
        return start(settings.worker_threads)?.block_on(serve::run(settings, output));
    }
    let threads = match &cli.command {
        Verb::Proxy(given) => given.threads.get(),
        _ => 1,
    };
    start(threads)?.block_on(async {
        match cli.command {
            Verb::Serve(_) => unreachable!("returned above"),
            Verb::Dev(given) => dev::run(&given, output).await,
            Verb::Console(given) => console::run(&given, cli.coordinator, output).await,
            Verb::Example(given) => example::run(&given, output),
            Verb::CheckConfig(settings) => check_config::run(&settings, output),
            Verb::Status { safety } => {
                let client = Coordinator::connect(&cli.coordinator).await?;
                if safety {
                    status::check_safety(client, output).await
                } else {
                    status::run(client, output).await
                }
            }
            Verb::Probe(given) => probe::run(&given, output).await,
            Verb::Tx(args) => {
                tx::run(args, Coordinator::connect(&cli.coordinator).await?, output).await
            }
            Verb::Lock(Lock::Run(args)) => lock_run::run(args, &cli.coordinator, output).await,
            Verb::Lock(Lock::List(args)) => {
                lock::list(args, Coordinator::connect(&cli.coordinator).await?, output).await
            }
            Verb::Service(args) => {
                service::run(args, Coordinator::connect(&cli.coordinator).await?, output).await
            }
            Verb::Resource(args) => {
                resource::run(args, Coordinator::connect(&cli.coordinator).await?, output).await
            }
            Verb::Subscription(args) => {
                subscription::run(args, Coordinator::connect(&cli.coordinator).await?, output).await
            }
            Verb::Message(args) => message::run(args, &cli.coordinator, output).await,
            Verb::Proxy(given) => proxy::run(&given, &cli.coordinator.addresses, output).await,
            Verb::Relay(given) => relay::run(&given, &cli.coordinator.addresses, output).await,
            Verb::Schema(args) => {
                // Of the library's log, only this warning matters to the user of these commands.
                serve::log_to_stderr("off,accede_connect::server_version=warn", LogFormat::Text)?;
                schema::run(&args, &cli.coordinator, output).await
            }
            Verb::Cluster(args) => cluster::run(args, &cli.coordinator, output).await,
            Verb::Backup(given) => backup::take(&given, &cli.coordinator, output).await,
            Verb::Restore(given) => restore::run(&given, output).await,
            Verb::Tls(Tls::Create(given)) => access::create_certificates(&given, output),
            Verb::Token(Token::Create(given)) => access::create_token(&given, output),
            Verb::Completions { shell } => manual::completions(shell, output),
            Verb::Manual { folder } => manual::write(&folder, output),
        }
    })
}

/// Prints an error to stderr. With `--json`, also prints it as the last line of stdout, or of
/// stderr if stdout carries data. If neither can be written, the exit code still reports the
/// failure.
fn report(failure: &Failure, output: Output, has_data_on_stdout: bool) {
    let error = redact_arguments(&failure.to_string());
    let sentence = format!("accede: {error}");
    let sentence = match failure {
        // Keep the line breaks of a usage error: it quotes only the user's own input, and may point
        // at a position in a file.
        Failure::Usage(_) => escape::lines(&sentence),
        _ => escape::line(&sentence),
    };
    let _ = output::write_line(&mut io::stderr().lock(), &sentence);
    if output.json && !matches!(failure, Failure::Shown(_)) {
        let failed = Failed {
            error,
            exit_code: failure.code(),
        };
        let _ = if has_data_on_stdout {
            output.write_to(&mut io::stderr(), &failed, "")
        } else {
            output.write(&failed, "")
        };
    }
}
