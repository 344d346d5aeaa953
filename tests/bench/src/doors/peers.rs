//! `peers`: one transaction on Accede, Seata and DTM, each by its own protocol.

use std::path::Path;

use clap::Args;

use super::{Comparison, Server, Workload};
use crate::report;

const EXPLANATION: &str = "\
A transaction begins, registers two branches that do no work, commits, and finishes both. Each server
forces its writes to disk, and they take turns. Figures are medians of rounds. per_s counts until the
end of phase two, the latencies until the answer to the commit. Seata and DTM listen on all addresses,
so everything runs in a network namespace that has only loopback.

  accede-at  the load of `tc`, on two gRPC streams; a transaction starts when another is finished
  seata-at   the same on two connections; a transaction starts when another is answered
  dtm-tcc    by HTTP, in TCC because DTM has no AT; its answer waits for phase two

Example:
  DTM_SERVER=~/bin/dtm ./dev bench peers --in-flight 1,64";

/// What `peers` measures.
#[derive(Debug, Args)]
#[command(after_help = EXPLANATION)]
pub(crate) struct Options {
    #[command(flatten)]
    comparison: Comparison,
}

/// Runs `peers` and prints its table or JSON.
///
/// # Errors
/// When a server does not come up, or does not commit a transaction.
pub(crate) async fn run(options: &Options, accede: &Path, json: bool) -> anyhow::Result<()> {
    let comparison = &options.comparison;
    comparison.prepare().await?;
    let mut loads = vec![(Server::accede(accede).await?, Workload::AccedeAt)];
    let (seata, dtm) = (comparison.seata().await?, comparison.dtm().await?);
    loads.extend(seata.map(|server| (server, Workload::SeataAt)));
    loads.extend(dtm.map(|server| (server, Workload::DtmTcc)));
    report::print(&comparison.run(loads).await?, json)
}
