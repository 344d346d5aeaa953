//! Tells whether the rollback of a local transaction discards writes that the application has not
//! dealt with.
//!
//! Savepoints are followed by their nesting alone, as frameworks use them, because a proxy does not
//! see their names in every protocol.

/// The changes of one local transaction that no rollback to a savepoint has undone.
#[derive(Clone, Copy, Debug, Default)]
pub struct Uncommitted {
    has_changes: bool,
    /// A savepoint was set before the first change, so a rollback to it may undo them all.
    has_earlier_savepoint: bool,
    /// One was set after it, even if that has ended since.
    has_later_savepoint: bool,
    /// How many of the later ones are open.
    later_savepoints: u32,
    /// The innermost savepoint was rolled back, so its release ends no further one.
    has_rolled_back: bool,
    last_write: LastWrite,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LastWrite {
    #[default]
    Changed,
    Missed,
    Conflicted,
}

/// What the rollback of a whole local transaction means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rollback {
    /// It discards nothing, or follows a conflict, for which there are other rules.
    Harmless,
    /// A write found no row, as in optimistic locking, so a retry may follow.
    MayBeRetried,
    /// It discards writes.
    Discards,
}

impl Uncommitted {
    /// Notes a write that has succeeded.
    pub fn note_write(&mut self, has_changed_rows: bool) {
        self.has_changes |= has_changed_rows;
        self.last_write = if has_changed_rows {
            LastWrite::Changed
        } else {
            LastWrite::Missed
        };
    }

    /// Notes an UPDATE or a DELETE that has changed rows, and may be part of a batch. It does not
    /// outweigh a miss, because an ORM sends a whole batch before it looks at the counts.
    pub fn note_batched_update(&mut self) {
        let has_missed = self.last_write == LastWrite::Missed;
        self.note_write(true);
        if has_missed {
            self.note_write(false);
        }
    }

    /// Notes that none of the writes so far matters. Its savepoints stay.
    pub fn forget_writes(&mut self) {
        *self = Self {
            has_earlier_savepoint: self.has_earlier_savepoint || self.has_later_savepoint,
            ..Self::default()
        };
    }

    /// Notes a deadlock or a serialization failure.
    pub fn note_conflict(&mut self) {
        self.last_write = LastWrite::Conflicted;
    }

    /// Notes SAVEPOINT.
    pub fn note_savepoint(&mut self) {
        self.has_rolled_back = false;
        if self.has_changes {
            self.has_later_savepoint = true;
            self.later_savepoints = self.later_savepoints.saturating_add(1);
        } else {
            self.has_earlier_savepoint = true;
        }
    }

    /// Notes RELEASE SAVEPOINT.
    pub fn note_release(&mut self) {
        if !std::mem::take(&mut self.has_rolled_back) {
            self.later_savepoints = self.later_savepoints.saturating_sub(1);
        }
    }

    /// Notes ROLLBACK TO SAVEPOINT.
    pub fn note_rollback_to_savepoint(&mut self) {
        // A retry loop rolls back to the same savepoint again.
        let has_only_later_ones = self.has_later_savepoint && !self.has_earlier_savepoint;
        self.has_rolled_back = true;
        self.has_changes &= self.later_savepoints > 0 || has_only_later_ones;
        self.later_savepoints = self.later_savepoints.saturating_sub(1);
    }

    /// Judges a rollback at this point.
    #[must_use]
    pub fn rollback(self) -> Rollback {
        match (self.has_changes, self.last_write) {
            (false, _) | (true, LastWrite::Conflicted) => Rollback::Harmless,
            (true, LastWrite::Missed) => Rollback::MayBeRetried,
            (true, LastWrite::Changed) => Rollback::Discards,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Rollback::*, *};

    #[test]
    fn rollback_discards_only_changes_that_no_savepoint_has_undone() {
        for (events, expected) in [
            ("miss", Harmless),
            ("write", Discards),
            ("write miss", MayBeRetried),
            ("write miss write", Discards),
            ("miss update", MayBeRetried),
            ("update", Discards),
            ("write set conflict undo release", Harmless),
            ("write set conflict undo write", Discards),
            ("set write undo", Harmless),
            ("set write release", Discards),
            ("write set write undo release", Discards),
            ("set write release set write undo", Discards),
            ("set write set write release undo", Harmless),
            ("set write set write undo undo", Harmless),
            ("write set write undo write undo", Discards),
            ("write set undo set write release undo", Discards),
            (
                "set write set undo set release release set undo undo",
                Harmless,
            ),
            ("set write undo write undo", Harmless),
            ("write undo", Harmless),
            ("set write set write undo release undo release", Harmless),
        ] {
            let mut changes = Uncommitted::default();
            for event in events.split(' ') {
                match event {
                    "write" | "miss" => changes.note_write(event == "write"),
                    "update" => changes.note_batched_update(),
                    "conflict" => changes.note_conflict(),
                    "set" => changes.note_savepoint(),
                    "release" => changes.note_release(),
                    _ => changes.note_rollback_to_savepoint(),
                }
            }
            assert_eq!(changes.rollback(), expected, "{events}");
        }
    }
}
