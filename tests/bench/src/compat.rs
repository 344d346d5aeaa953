//! `compat`: runs Seata and DTM client workloads against Accede and against the original servers.

mod comparison;
mod dtm;
mod seata;
mod servers;

use std::path::Path;

use clap::Args;

use self::{
    comparison::{Comparison, Workload},
    servers::Server,
};
use crate::report;

const EXPLANATION: &str = "\
Each transaction has two branches that do no work. The servers alternate, all with fsync on, and results
are medians over rounds. The load generator implements the client protocols itself, which leaves most of
the two cores to the server. Seata and DTM listen on all addresses, so everything runs in a network
namespace that has only loopback.

Workloads:
  seata-at   begin, two branches with one row each, commit. Phase two runs after the response: per_s
             includes it, answered_per_s and the latencies do not. Seata starts it up to 1 s later
  seata-tcc  the same in TCC, where the response waits for phase two
  dtm-saga   one HTTP submit that waits for both steps
  dtm-tcc    prepare, two registrations, and a submit that waits for both confirms

Example:
  DTM_SERVER=~/bin/dtm ./dev bench compat --workload dtm-saga --in-flight 1,64";

/// The options of `compat`.
#[derive(Debug, Args)]
#[command(after_help = EXPLANATION)]
pub(crate) struct Options {
    /// Workloads to run.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "seata-at,seata-tcc,dtm-saga,dtm-tcc"
    )]
    workload: Vec<Workload>,
    #[command(flatten)]
    comparison: Comparison,
}

/// Runs `compat` and prints its table or JSON.
///
/// # Errors
/// Fails if a server does not start or does not commit a transaction.
pub(crate) async fn run(options: &Options, accede: &Path, json: bool) -> anyhow::Result<()> {
    let comparison = &options.comparison;
    comparison.prepare().await?;
    let mut all = Vec::new();
    for &workload in &options.workload {
        let mut servers = vec![Server::accede(accede).await?];
        let other = match workload {
            Workload::SeataAt | Workload::SeataTcc => comparison.seata().await?,
            Workload::DtmSaga | Workload::DtmTcc => comparison.dtm().await?,
        };
        servers.extend(other);
        all.extend(comparison.run(servers, workload).await?);
    }
    report::print(&all, json)
}
