//! A deterministic log that runs on the caller's thread, without a runtime or background threads.
//!
//! It acts as a cluster with one voter, and opens, writes, snapshots, purges and recovers with the
//! same code as [`crate::Log`]. Only the replication core is omitted. Simulations run it on
//! [`crate::sim::SimFs`], so that the same seed gives the same result.
//!
//! Each start uses a new term. Disk errors are fatal: drop the log and reopen the directory, as a
//! restarted process would.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures_util::FutureExt;
use openraft::EntryPayload;
use parking_lot::Mutex;

use crate::StateMachine;
use crate::config::{ClusterId, LogConfig};
use crate::error::{LogFailure, OpenError};
use crate::raft::machine::{LogShared, Machine};
use crate::raft::members;
use crate::raft::types::{self, Command, Entry};
use crate::start::{self, Recovered};
use crate::stats::LogStats;
use crate::wal::format::Kind;
use crate::wal::queue::Wal;
use crate::wal::recover::RunMode;
use crate::wal::tail::Copies;
use crate::wal::{LogEntry, Mark, Vote};

/// A single-voter log that does all its work synchronously.
pub struct InlineLog<S: StateMachine> {
    config: LogConfig,
    cluster: ClusterId,
    wal: Arc<Wal>,
    machine: Machine<S>,
    shared: LogShared,
    term: u64,
    next: u64,
    found: Option<u64>,
}

impl<S: StateMachine> fmt::Debug for InlineLog<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InlineLog")
            .field("data_dir", &self.config.data_dir)
            .finish_non_exhaustive()
    }
}

impl<S: StateMachine> InlineLog<S> {
    /// Opens the directory, restores the newest snapshot into `machine`, applies all committed
    /// entries and becomes leader.
    ///
    /// # Errors
    /// See [`crate::Log::open`].
    pub fn open(config: &LogConfig, machine: S) -> Result<Self, OpenError> {
        let recovered = start::recover(config, machine, RunMode::Inline, Copies::None)?;
        poll_once(recovered.close_gap()).map_err(OpenError::io("write", &config.data_dir))?;
        let Recovered {
            wal,
            machine,
            shared,
            identity,
            fresh,
        } = recovered;
        let (last, vote) = {
            let memory = wal.shared.memory.lock();
            (memory.last(), memory.vote)
        };
        let terms = [last.map(|mark| mark.term), vote.map(|vote| vote.term)];
        let mut log = Self {
            config: config.clone(),
            cluster: identity.cluster,
            wal,
            machine,
            shared,
            term: terms.into_iter().flatten().max().unwrap_or(0) + 1,
            next: last.map_or(0, |mark| mark.index + 1),
            found: last.map(|mark| mark.index),
        };
        log.lead(fresh)
            .map_err(OpenError::io("write", &config.data_dir))?;
        Ok(log)
    }

    /// Writes the records of a new leader: the initial membership if the log is new, its vote, and
    /// a blank entry.
    fn lead(&mut self, fresh: bool) -> io::Result<()> {
        let node = self.config.node_id;
        if fresh {
            self.commit(0, EntryPayload::Membership(members::alone(node)))?;
        }
        let vote = Vote {
            term: self.term,
            node,
            committed: true,
        };
        poll_once(self.wal.save_vote(vote))?;
        self.commit(self.term, EntryPayload::Blank).map(drop)
    }

    /// Writes, fsyncs and applies an entry. Returns its index and the state machine's response.
    ///
    /// # Errors
    /// The log has failed permanently. The entry may or may not be present after reopening.
    pub fn propose(&mut self, entry: Bytes) -> Result<(u64, S::Response), LogFailure> {
        let index = self.next;
        let payload = EntryPayload::Normal(Command(entry));
        match self.commit(self.term, payload) {
            Ok(Some(response)) => Ok((index, response)),
            Ok(None) => Err(LogFailure::Core {
                what: "an entry was applied without a response".to_owned(),
            }),
            Err(error) => Err(self.failed("appending an entry", &error)),
        }
    }

    fn commit(&mut self, term: u64, payload: types::Payload) -> io::Result<Option<S::Response>> {
        let mark = Mark {
            term,
            index: self.next,
        };
        let entry = Entry {
            log_id: types::log_id(mark),
            payload,
        };
        self.append(types::to_log(entry.clone()))?;
        self.next += 1;
        self.wal.save_committed(Some(mark));
        Ok(self.machine.apply_entry(entry))
    }

    fn append(&self, entry: LogEntry) -> io::Result<()> {
        let written = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&written);
        let done = move |result: io::Result<()>| *slot.lock() = Some(result);
        self.wal.append(vec![entry], Box::new(done))?;
        written.lock().take().unwrap_or_else(unfinished)
    }

    /// Returns whether a snapshot is due according to [`LogConfig::snapshot_every`]. The call
    /// clears the flag, so it returns `true` only once per due snapshot.
    pub fn snapshot_wanted(&self) -> bool {
        self.shared.snapshot_due.notified().now_or_never().is_some()
    }

    /// Writes a snapshot of the applied state, then purges the log up to the older of the two
    /// retained snapshots.
    ///
    /// # Errors
    /// The log has failed permanently.
    pub fn snapshot(&mut self) -> Result<(), LogFailure> {
        let written = self.machine.write_snapshot();
        written.map_err(|error| self.failed("writing a snapshot", &error))?;
        let needed = self.shared.snapshots.log_needed_from();
        if let Some(mark) = needed.map_err(|error| self.failed("listing snapshots", &error))? {
            let purged = poll_once(self.wal.purge(mark));
            purged.map_err(|error| self.failed("purging the log", &error))?;
        }
        Ok(())
    }

    /// Returns the proposed entries that are still in the log, including those from earlier runs,
    /// in order and with their indexes, starting at `from`.
    ///
    /// # Errors
    /// The segments cannot be read.
    pub fn entries(&self, from: u64) -> io::Result<Vec<(u64, Bytes)>> {
        let entries = self.wal.read(from..self.next)?;
        let proposed = entries.into_iter().filter(|e| e.kind == Kind::Command);
        Ok(proposed.map(|e| (e.index, e.payload)).collect())
    }

    /// The index of the last entry that was found when the log was opened.
    pub fn found_through(&self) -> Option<u64> {
        self.found
    }

    /// The state machine.
    pub fn machine(&mut self) -> &mut S {
        self.machine.state_machine()
    }

    /// The cluster this log belongs to.
    pub fn cluster_id(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the statistics collected since the log was opened.
    pub fn stats(&self) -> LogStats {
        self.shared.counters.read()
    }

    /// Records a clean shutdown and releases the directory.
    pub fn close(self) {
        self.wal.close();
    }

    fn failed(&self, action: &str, error: &io::Error) -> LogFailure {
        let first = self.shared.failure.get();
        first.unwrap_or_else(|| {
            let dir = self.config.data_dir.clone();
            LogFailure::of_io(self.config.fs.as_ref(), dir, action, error)
        })
    }
}

impl<S: StateMachine> Drop for InlineLog<S> {
    fn drop(&mut self) {
        self.shared.stopping.store(true, Relaxed);
    }
}

/// Returns the result of an operation that must complete on its first poll.
fn poll_once(operation: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    operation.now_or_never().unwrap_or_else(unfinished)
}

fn unfinished() -> io::Result<()> {
    Err(io::Error::other("the writer did not complete an operation"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::sim::{Faults, SimFs};

    /// A state machine that sums the bytes of all entries.
    struct Sum(u64);

    impl StateMachine for Sum {
        type Response = u64;
        fn apply(&mut self, _index: u64, entry: &[u8]) -> u64 {
            self.0 += entry.iter().map(|byte| u64::from(*byte)).sum::<u64>();
            self.0
        }
        fn snapshot(&self) -> Vec<u8> {
            self.0.to_le_bytes().to_vec()
        }
        fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
            let bytes = snapshot.try_into().map_err(|_| "not a sum".to_owned())?;
            self.0 = u64::from_le_bytes(bytes);
            Ok(())
        }
    }

    fn config(fs: &SimFs) -> LogConfig {
        let mut config = LogConfig::new("/data");
        config.segment_bytes = 16 * 1024;
        config.cluster_id = Some(ClusterId(7));
        config.snapshot_every.entries = 10;
        config.fs = Arc::new(fs.clone());
        config
    }

    fn open(fs: &SimFs) -> InlineLog<Sum> {
        InlineLog::open(&config(fs), Sum(0)).expect("the directory is valid")
    }

    fn bytes(value: u8) -> Bytes {
        Bytes::copy_from_slice(&[value; 500])
    }

    #[test]
    fn state_survives_power_failures_with_snapshots() {
        let mut fs = SimFs::new(1);
        let mut sum = 0;
        for round in 0..8_u64 {
            let mut log = open(&fs);
            assert_eq!((log.term, log.machine().0), (round + 1, sum));
            for _ in 0..25 {
                let (_, answer) = log.propose(bytes(1)).expect("the disk works");
                sum += 500;
                assert_eq!(answer, sum);
                if log.snapshot_wanted() {
                    log.snapshot().expect("the disk works");
                    assert!(!log.snapshot_wanted());
                }
            }
            let stats = log.stats();
            // Entries replayed at startup also count toward the next snapshot.
            assert!((2..=3).contains(&stats.snapshots), "{stats:?}");
            assert!(stats.segments < 6, "{stats:?}");
            if round % 2 == 0 {
                drop(log);
                fs = fs.crash();
            } else {
                log.close();
                fs = fs.kill();
            }
        }
    }

    #[test]
    fn log_shorter_than_its_snapshot_continues_after_the_snapshot() {
        let fs = SimFs::new(4);
        let mut log = open(&fs);
        for _ in 0..12 {
            log.propose(bytes(1)).expect("the disk works");
        }
        log.snapshot().expect("the disk works");
        log.close();
        let segment = config(&fs).data_dir.join("log-0000000000000001.seg");
        let header = crate::wal::format::HEADER_BYTES as usize;
        let lost = fs.damage(&segment, |content| content[header..].fill(0));
        lost.expect("the segment is there");
        // Also empty the `SYNCED` file, which records how far the log was fsynced. Otherwise
        // recovery would know that the erased entries were durable, and refuse to start.
        let lost = fs.damage(&config(&fs).data_dir.join("SYNCED"), Vec::clear);
        lost.expect("the file is there");
        for more in 1..3 {
            let mut log = open(&fs);
            let (_, sum) = log.propose(bytes(1)).expect("the disk works");
            assert_eq!(sum, (12 + more) * 500);
        }
    }

    #[test]
    fn entry_whose_proposal_failed_may_or_may_not_survive_a_crash() {
        let mut found = BTreeSet::new();
        for seed in 0..40 {
            let fs = SimFs::new(seed);
            let mut log = open(&fs);
            let (first, _) = log.propose(bytes(1)).expect("the disk works");
            fs.set_faults(Faults {
                power_off_at: Some(fs.operations() + 1),
                ..Faults::default()
            });
            assert!(log.propose(bytes(2)).is_err());
            let again = log.propose(bytes(3)).expect_err("the failure is final");
            assert!(again.to_string().contains("/data"), "{again}");
            drop(log);
            let mut log = open(&fs.crash());
            let entries = log.entries(0).expect("can be read");
            assert_eq!(entries[0], (first, bytes(1)));
            assert_eq!(log.found_through(), entries.last().map(|(index, _)| *index));
            let sum: u64 = entries.iter().map(|(_, e)| 500 * u64::from(e[0])).sum();
            assert_eq!(log.machine().0, sum);
            found.insert(entries.len());
        }
        assert_eq!(
            found,
            BTreeSet::from([1, 2]),
            "the failed entry must survive for some seeds only"
        );
    }

    #[test]
    fn opening_a_locked_directory_is_refused() {
        let fs = SimFs::new(3);
        let log = open(&fs);
        let error = InlineLog::open(&config(&fs), Sum(0)).expect_err("it is in use");
        assert!(matches!(error, OpenError::AnotherDaemon { .. }), "{error}");
        assert_eq!(log.cluster_id(), ClusterId(7));
        drop(log);
        drop(open(&fs));
    }
}
