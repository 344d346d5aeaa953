//! The files in the data directory and the in-memory tables of open work stay bounded.

use super::Invariant;
use crate::oracle::{Facts, Observation};

/// An upper bound on the files in a data directory right after a snapshot: IDENTITY, LOCK, two
/// snapshots, two spare segments, the active segment, the preallocated segment, and the segments
/// back to the older snapshot.
const FILES: usize = 40;

pub(super) struct Bounded;

impl Invariant for Bounded {
    fn name(&self) -> &'static str {
        "bounded"
    }

    fn check(&mut self, _: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Snapshot { files } if *files > FILES => Err(format!(
                "the data directory holds {files} files after a snapshot"
            )),
            Observation::Memory { what, count, limit } if count > limit => {
                Err(format!("{what}: there are {count}, the bound is {limit}"))
            }
            _ => Ok(()),
        }
    }
}
