//! Two replicas that applied the same entries have the same responses, effects and state, whether
//! they started from a snapshot or from the first entry.

use super::Invariant;
use crate::oracle::{Facts, Observation};

pub(super) struct ReplicasAgree;

impl Invariant for ReplicasAgree {
    fn name(&self) -> &'static str {
        "replicas_agree"
    }

    fn check(&mut self, _: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::BothApplied {
                leader,
                witness,
                index,
            } if leader != witness => Err(format!(
                "entry {index}: the leader produced {leader:?}, the witness {witness:?}"
            )),
            _ => Ok(()),
        }
    }
}
