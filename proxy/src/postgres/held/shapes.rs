//! Remembers which shapes of simple reads are worth running with evidence.
//!
//! Evidence saves a round trip, but a read runs twice if it is in doubt, and cannot use an index-only
//! scan. So a shape gets evidence only after a cheap read, and a costly one pauses that.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::limits::MAX_SHAPES;

/// How many cheap reads of each shape must still run without evidence. A pause is counted in reads
/// rather than in time, so that a nightly export gets none either.
#[derive(Default)]
pub(super) struct Shapes(Mutex<HashMap<u64, u32>>);

impl Shapes {
    pub(super) fn wants_evidence(&self, shape: u64) -> bool {
        self.0.lock().get(&shape) == Some(&0)
    }

    pub(super) fn note_read(&self, shape: u64, pause: u32) {
        let mut pauses = self.0.lock();
        if pauses.len() >= MAX_SHAPES {
            pauses.clear();
        }
        let left = pauses.entry(shape).or_default();
        *left = left.saturating_sub(1).max(pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shape_gets_evidence_after_a_cheap_read_and_after_its_longest_pause() {
        let shapes = Shapes::default();
        assert!(!shapes.wants_evidence(7));
        let after = [0, 3, 1, 0, 0].map(|pause| {
            shapes.note_read(7, pause);
            shapes.wants_evidence(7)
        });
        assert_eq!(after, [true, false, false, false, true]);
    }
}
