//! How fast Accede is, and against what.

mod at;
mod branches;
mod child;
mod clock;
mod coordinator;
mod doors;
mod messages;
mod modes;
mod plain_http;
mod quiet;
mod repeat;
mod report;
mod services;
mod tc;

use std::{net::SocketAddr, path::PathBuf, process::ExitCode};

use anyhow::Context as _;
use clap::{Parser, Subcommand};
use mimalloc::MiMalloc;

/// As the daemon has it.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Measures Accede on this machine. Everything listens on 127.0.0.1 only, stops by itself and
/// leaves nothing behind.
#[derive(Debug, Parser)]
#[command(name = "accede-bench", version)]
struct Arguments {
    /// Print one line of JSON last instead of a table. Progress goes to stderr either way.
    #[arg(long, global = true)]
    json: bool,
    /// The `accede` program that is measured; beside this one unless given.
    #[arg(long, global = true, value_name = "PROGRAM")]
    accede: Option<PathBuf>,
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// The coordinator: durable two-branch transactions through the wire.
    Tc(tc::Options),
    /// Three coordinators beside one: speed, overload, and the time without a leader.
    Cluster(tc::cluster::Options),
    /// The console: how fast its pages are, and what its viewers cost.
    Console(tc::console::Options),
    /// Messages: written in a database, sent, and delivered through the coordinator.
    Messages(messages::Options),
    /// The ports for clients of Seata and DTM, beside those servers themselves.
    Doors(doors::Options),
    /// The same transaction on Accede, Seata and DTM, each by its own protocol.
    Peers(doors::peers::Options),
    /// Locks beside those of Redis and ZooKeeper, ids beside UUIDs, and the gateway's layer.
    Services(services::Options),
    /// AT branches beside plain and hand-made transactions on a throw-away database.
    At(at::Options),
    /// All modes on an order over two databases, beside plain transactions and two-phase commit by
    /// hand.
    Modes(modes::Options),
    /// The server that only answers; started by `tc`.
    #[command(hide = true)]
    Echo {
        /// Where to listen.
        address: SocketAddr,
    },
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut runtime = match arguments.what {
        // The load and the echo server have one thread, as the daemon has: they shall not take
        // more of the machine than they need.
        What::Tc(_)
        | What::Cluster(_)
        | What::Console(_)
        | What::Doors(_)
        | What::Peers(_)
        | What::Services(_)
        | What::Echo { .. } => tokio::runtime::Builder::new_current_thread(),
        // Services have as many as there are cores.
        What::At(_) | What::Modes(_) | What::Messages(_) => {
            tokio::runtime::Builder::new_multi_thread()
        }
    };
    let result = runtime.enable_all().build().map_err(anyhow::Error::from);
    let result = result.and_then(|runtime| {
        runtime.block_on(async {
            tokio::select! {
                result = run(&arguments) => result,
                _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
            }
        })
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report::progress(format!("accede-bench: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    match &arguments.what {
        What::Tc(options) => tc::run(options, &accede(arguments)?, arguments.json).await,
        What::Cluster(options) => {
            tc::cluster::run(options, &accede(arguments)?, arguments.json).await
        }
        What::Console(options) => {
            tc::console::run(options, &accede(arguments)?, arguments.json).await
        }
        What::Messages(options) => {
            messages::run(options, &accede(arguments)?, arguments.json).await
        }
        What::Doors(options) => doors::run(options, &accede(arguments)?, arguments.json).await,
        What::Peers(options) => {
            doors::peers::run(options, &accede(arguments)?, arguments.json).await
        }
        What::Services(options) => {
            services::run(options, &accede(arguments)?, arguments.json).await
        }
        What::At(options) => at::run(options, &accede(arguments)?, arguments.json).await,
        What::Modes(options) => modes::run(options, &accede(arguments)?, arguments.json).await,
        What::Echo { address } => tc::echo(*address).await,
    }
}

/// The program that is measured.
fn accede(arguments: &Arguments) -> anyhow::Result<PathBuf> {
    if let Some(program) = &arguments.accede {
        return Ok(program.clone());
    }
    let own = std::env::current_exe().context("this program has no path")?;
    Ok(own.with_file_name("accede"))
}
