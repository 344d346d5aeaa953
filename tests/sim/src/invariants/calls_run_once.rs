//! However often a call between services is delivered, at most one attempt writes.

use std::collections::BTreeSet;

use accede_core::Xid;

use super::Invariant;
use crate::oracle::{Facts, Observation};

#[derive(Default)]
pub(super) struct CallsRunOnce {
    written: BTreeSet<(Xid, u64)>,
}

impl Invariant for CallsRunOnce {
    fn name(&self) -> &'static str {
        "calls_run_once"
    }

    fn check(&mut self, _: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::CallWrote(it) if !self.written.insert((it.xid, it.call)) => {
                Err(format!("call {} of {} has written twice", it.call, it.xid))
            }
            _ => Ok(()),
        }
    }
}
