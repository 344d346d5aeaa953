//! No XID or id is generated twice, despite clock jumps, restarts and lost leases. Each new holder
//! of a worker id gets a range of timestamps above all earlier leases of that id.

use std::collections::{BTreeMap, BTreeSet};

use accede_core::{Command, Lease, ProcessId, Reply, WorkerId, Xid};

use super::Invariant;
use crate::oracle::{Facts, Observation};

#[derive(Default)]
pub(super) struct UniqueXids {
    made: BTreeSet<Xid>,
    /// The current holder of each worker id, and the highest timestamp leased under that id.
    leased: BTreeMap<WorkerId, (ProcessId, u64)>,
}

impl UniqueXids {
    fn leased(&mut self, process: ProcessId, lease: &Lease) -> Result<(), String> {
        let Lease {
            worker,
            floor_ms,
            ceiling_ms,
            ..
        } = lease;
        let (holder, through) = self.leased.entry(*worker).or_insert((process, 0));
        if *holder != process && floor_ms < through {
            return Err(format!(
                "worker {}: its new holder may use {floor_ms} and above, but an earlier one \
                 had everything below {through}",
                worker.0
            ));
        }
        *holder = process;
        *through = (*through).max(*ceiling_ms);
        Ok(())
    }
}

impl Invariant for UniqueXids {
    fn name(&self) -> &'static str {
        "unique_xids"
    }

    fn check(&mut self, _: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::XidMade(xid) if !self.made.insert(*xid) => {
                Err(format!("{xid}: was generated twice"))
            }
            Observation::Applied(step) => match (step.command, step.reply) {
                (Command::LeaseWorker(asked), Reply::Leased(lease)) => {
                    self.leased(asked.process, lease)
                }
                (Command::LeaseForIds(process), Reply::Leased(lease)) => {
                    self.leased(*process, lease)
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}
