//! A state machine for the tests that run a whole log.

use std::sync::Arc;

use accede_log::rows::{Instance, InstanceConfig};
use accede_log::{Leadership, Log, LogConfig, SnapshotEvery, StateMachine};
use accede_test_servers::until;
use bytes::Bytes;

use crate::fixture::Db;

/// Keeps the first byte of each entry, and an exclamation mark for each loss.
#[derive(Default)]
pub(crate) struct Initials(Vec<u8>);

impl StateMachine for Initials {
    type Response = String;

    fn apply(&mut self, _index: u64, entry: &[u8]) -> String {
        self.0.extend(entry.first());
        String::from_utf8(self.0.clone()).unwrap()
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.clone()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.0 = snapshot.to_vec();
        Ok(())
    }

    fn skip_lost(&mut self, _wall_ms: u64) {
        self.0.push(b'!');
    }
}

/// An instance that takes a snapshot after this many entries.
pub(crate) fn instance(db: &Db, entries: u64) -> Instance {
    let mut config = InstanceConfig::new("peer:7421", || 1_800_000_000_000);
    (config.address, config.level) = ("client:7420".to_owned(), 3);
    let mut log = LogConfig::new("unused");
    log.snapshot_every = SnapshotEvery {
        entries,
        bytes: u64::MAX,
    };
    Instance::new(config, log, Arc::new(db.database())).unwrap()
}

/// Opens the log, and waits until the instance leads.
pub(crate) async fn lead(instance: &Instance) -> Log<Initials> {
    let log = Log::open_on(instance, Initials::default()).await.unwrap();
    let leads = until(async || {
        let leads = matches!(*log.leadership().borrow(), Leadership::Leader { .. });
        anyhow::ensure!(leads, "no leader: {:?}", instance.trouble());
        Ok(())
    });
    leads.await.unwrap();
    log
}

/// Returns the state after the entry.
pub(crate) async fn put(log: &Log<Initials>, entry: impl Into<Bytes>) -> String {
    log.propose(entry.into()).await.unwrap().await.unwrap()
}
