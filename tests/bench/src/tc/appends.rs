//! Measures the log's upper bound by appending the transactions' entries with group commit and
//! nothing else.

use std::{sync::Arc, time::Duration};

use accede_core::{
    Attempt, Begin, BranchDone, BranchId, Command, Commit, Epoch, FinishBranch, LockKey, Mode,
    Outcome, Payload, ProcessId, RegisterBranch, RequestId, Timestamp, WallTime, Xid,
    codec::encode_batch,
};
use accede_log::{LogConfig, raw::Appender};
use anyhow::Context as _;
use bytes::Bytes;
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::clock;

/// The log entries that one transaction appends, each awaited before the next. The client waits for
/// two registrations and the commit, and the agent waits for the branches to finish.
pub(super) const ENTRIES_PER_TRANSACTION: f64 = 4.0;

/// The interval at which segments are released for reuse, as they would be after snapshots.
const FORGET_EVERY: Duration = Duration::from_millis(250);

/// Returns the entries per second that `in_flight` concurrent transactions append to a log in the
/// system's temporary directory.
///
/// # Errors
/// Fails if the disk is not writable.
pub(super) async fn measure(in_flight: usize, time: Duration) -> anyhow::Result<f64> {
    let folder = TempDir::with_prefix("accede-bench-")?;
    let config = LogConfig::new(folder.path());
    let open = tokio::task::spawn_blocking(move || Appender::open(&config));
    let appender = Arc::new(open.await?.context("cannot open a log")?);
    let entries = Arc::new(entries());
    let start = clock::now();
    let until = start + time;
    let mut tasks = JoinSet::new();
    for _ in 0..in_flight {
        let (appender, entries) = (Arc::clone(&appender), Arc::clone(&entries));
        tasks.spawn(async move {
            while clock::now() < until {
                for entry in &*entries {
                    appender.append(entry.clone()).await?;
                }
            }
            std::io::Result::Ok(())
        });
    }
    let recycling = Arc::clone(&appender);
    let recycle = tokio::spawn(async move {
        loop {
            tokio::time::sleep(FORGET_EVERY).await;
            // Ignore an error from releasing segments: the appends then fail too, and report it.
            let _ = recycling.forget().await;
        }
    });
    while let Some(ended) = tasks.join_next().await {
        ended?.context("the log failed")?;
    }
    let took = (clock::now() - start).as_secs_f64();
    recycle.abort();
    // Wait for the aborted task, which holds a reference to the appender.
    let _ = recycle.await;
    let rate = appender.stats().entries as f64 / took;
    let close = tokio::task::spawn_blocking(move || appender.close());
    close.await?;
    Ok(rate)
}

/// Builds the four entries that the coordinator would write for one transaction without batching.
fn entries() -> Vec<Bytes> {
    let process = ProcessId(0x1234_5678_9abc_def0);
    let xid = Xid::new(0x0123_4567_89ab_cdef).expect("positive and not zero");
    let begin = Command::Begin(Begin {
        process,
        xid,
        name: "bench".into(),
        timeout_ms: 60_000,
        parent: None,
    });
    let register = |sequence| {
        Command::RegisterBranch(RegisterBranch {
            xid,
            request: RequestId { process, sequence },
            agent: process,
            resource: super::load::RESOURCE.into(),
            mode: Mode::At,
            locks: vec![LockKey::from([7; 30]).into()],
            payload: Payload::default(),
            wait_limit_ms: 5_000,
            holds_local_locks: true,
            can_keep_open: false,
        })
    };
    let done = |branch| {
        let branch = BranchId(branch);
        Command::BranchDone(BranchDone { xid, branch })
    };
    let finish = |branch| {
        Command::FinishBranch(FinishBranch {
            xid,
            branch: BranchId(branch),
            attempt: Attempt(1),
            epoch: Epoch(1_000),
            outcome: Outcome::Finished,
        })
    };
    [
        vec![begin, register(1_000_000)],
        vec![done(1), register(1_000_001)],
        vec![done(2), Command::Commit(Commit { xid })],
        vec![finish(1), finish(2)],
    ]
    .iter()
    .map(|commands| {
        let wall = WallTime(WallTime::XID_EPOCH.0 + 1_000_000_000);
        Bytes::from(encode_batch(Timestamp(1_000_000_000), wall, commands))
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_transaction_has_the_declared_number_of_log_entries() {
        assert_eq!(entries().len() as f64, ENTRIES_PER_TRANSACTION);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn append_benchmark_reports_a_positive_rate() {
        let rate = measure(2, Duration::from_millis(200)).await.unwrap();
        assert!(rate > 1.0, "{rate}");
    }
}
