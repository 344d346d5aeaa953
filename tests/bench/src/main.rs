//! Benchmarks for Accede and the alternatives that it is compared with.

mod at;
mod branches;
mod child;
mod clock;
mod compat;
mod coordinator;
mod jobs;
mod locks;
mod messages;
mod network_namespace;
mod orders;
mod plain_http;
mod proxy;
mod quiet;
mod repeat;
mod report;
mod store;
mod tc;

use std::{net::SocketAddr, path::PathBuf, process::ExitCode};

use anyhow::Context as _;
use clap::{Parser, Subcommand};
use mimalloc::MiMalloc;

/// The same allocator as the daemon's.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Measures Accede on this machine. Everything listens on 127.0.0.1 only, stops by itself and
/// leaves nothing behind.
#[derive(Debug, Parser)]
#[command(name = "accede-bench", version)]
struct Arguments {
    /// Print one final line of JSON instead of a table. Progress always goes to stderr.
    #[arg(long, global = true)]
    json: bool,
    /// The `accede` binary to measure; by default, the one next to this program.
    #[arg(long, global = true, value_name = "PROGRAM")]
    accede: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measure whole orders through three services: plain SQL, XA by hand, Accede and Seata.
    Orders(orders::Options),
    /// Measure the coordinator with durable two-branch transactions over the network.
    Tc(tc::Options),
    /// Compare a Raft cluster and a log in PostgreSQL with a single node.
    Cluster(tc::cluster::Options),
    /// Measure messages: written to a database, relayed, and delivered through the coordinator.
    Messages(messages::Options),
    /// Compare the Seata and DTM listeners with the original servers.
    #[command(alias = "doors")]
    Compat(compat::Options),
    /// Compare named locks with those of Redis and ZooKeeper.
    Locks(locks::Options),
    /// Compare AT branches with plain and hand-written transactions on a temporary database.
    At(at::Options),
    /// Compare the proxy with PgBouncer or a TCP relay and with the Rust library, and measure its
    /// memory and what it adds to a Django request.
    Proxy(proxy::Options),
    /// Compare the CPU time of everyday jobs, small and large, with that on a direct connection.
    Jobs(jobs::Options),
    /// Run one service of the shop; started by `orders`.
    #[command(hide = true)]
    Shop(orders::service::Options),
    /// Run the TCP relay; started by `proxy`.
    #[command(hide = true)]
    Relay {
        /// Address to listen on.
        address: SocketAddr,
        /// Address of the server.
        server: SocketAddr,
    },
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut runtime = match arguments.command {
        // The load generators and the relay use one thread, like the daemon and the proxy, so
        // that they take no more of the machine than they need.
        Command::Tc(_)
        | Command::Orders(_)
        | Command::Cluster(_)
        | Command::Compat(_)
        | Command::Locks(_)
        | Command::Jobs(_)
        | Command::Relay { .. } => tokio::runtime::Builder::new_current_thread(),
        // Benchmarks that act as a service use one thread per core, as a service would.
        Command::At(_) | Command::Proxy(_) | Command::Messages(_) | Command::Shop(_) => {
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
    match &arguments.command {
        Command::Tc(options) => tc::run(options, &accede(arguments)?, arguments.json).await,
        Command::Cluster(options) => {
            tc::cluster::run(options, &accede(arguments)?, arguments.json).await
        }
        Command::Messages(options) => {
            messages::run(options, &accede(arguments)?, arguments.json).await
        }
        Command::Compat(options) => compat::run(options, &accede(arguments)?, arguments.json).await,
        Command::Locks(options) => locks::run(options, &accede(arguments)?, arguments.json).await,
        Command::At(options) => at::run(options, &accede(arguments)?, arguments.json).await,
        Command::Proxy(options) => proxy::run(options, &accede(arguments)?, arguments.json).await,
        Command::Orders(options) => orders::run(options, &accede(arguments)?, arguments.json).await,
        Command::Jobs(options) => jobs::run(options, &accede(arguments)?, arguments.json).await,
        Command::Shop(options) => orders::service::run(options).await,
        Command::Relay { address, server } => proxy::relay::run(*address, *server).await,
    }
}

/// Returns the path of the `accede` binary under test.
fn accede(arguments: &Arguments) -> anyhow::Result<PathBuf> {
    if let Some(program) = &arguments.accede {
        return Ok(program.clone());
    }
    let own = std::env::current_exe().context("cannot determine this program's path")?;
    Ok(own.with_file_name("accede"))
}
