//! `peers`: runs the same transaction on Accede, Seata and DTM, each through its own protocol.

use std::path::Path;

use clap::Args;

use super::{Comparison, Server, Workload};
use crate::report;

const EXPLANATION: &str = "\
A transaction begins, registers two branches that do no work, commits, and finishes both. The servers
alternate, all with fsync on, and results are medians over rounds. per_s includes phase two; the
latencies end at the commit response. Seata and DTM listen on all addresses, so everything runs in a
network namespace that has only loopback.

  accede-at  the `tc` workload on two gRPC streams; a transaction starts when another finishes
  seata-at   the same on two connections; a transaction starts when another gets its response
  dtm-tcc    over HTTP, in TCC because DTM has no AT; the response waits for phase two

Example:
  DTM_SERVER=~/bin/dtm ./dev bench peers --in-flight 1,64";

/// The options of `peers`.
#[derive(Debug, Args)]
#[command(after_help = EXPLANATION)]
pub(crate) struct Options {
    #[command(flatten)]
    comparison: Comparison,
}

/// Runs `peers` and prints its table or JSON.
///
/// # Errors
/// Fails if a server does not start or does not commit a transaction.
pub(crate) async fn run(options: &Options, accede: &Path, json: bool) -> anyhow::Result<()> {
    let comparison = &options.comparison;
    comparison.prepare().await?;
    let mut loads = vec![(Server::accede(accede).await?, Workload::AccedeAt)];
    let (seata, dtm) = (comparison.seata().await?, comparison.dtm().await?);
    loads.extend(seata.map(|server| (server, Workload::SeataAt)));
    loads.extend(dtm.map(|server| (server, Workload::DtmTcc)));
    report::print(&comparison.run(loads).await?, json)
}
