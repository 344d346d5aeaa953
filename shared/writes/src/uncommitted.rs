//! Tells whether the rollback of a local transaction discards writes that the application has not
//! dealt with.
//!
//! Savepoints are followed by their nesting alone, as frameworks use them, because a proxy does not
//! see their names in every protocol.

/// The changes of one local transaction that no rollback to a savepoint has undone.
#[derive(Clone, Copy, Debug, Default)]
pub struct Uncommitted {
    has_changes: bool,
    /// The open savepoints that were set before the first change.
    earlier_savepoints: u32,
    /// Those that were set after it.
    later_savepoints: u32,
    /// The innermost savepoint is a later one that was rolled back, so it no longer counts among those.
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

    /// Notes that none of the writes so far matters. Its savepoints stay open.
    pub fn forget_writes(&mut self) {
        *self = Self {
            earlier_savepoints: self
                .earlier_savepoints
                .saturating_add(self.later_savepoints),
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
        let count = if self.has_changes {
            &mut self.later_savepoints
        } else {
            &mut self.earlier_savepoints
        };
        *count = count.saturating_add(1);
    }

    /// Notes RELEASE SAVEPOINT.
    pub fn note_release(&mut self) {
        if self.has_rolled_back {
            self.has_rolled_back = false;
        } else if self.later_savepoints > 0 {
            self.later_savepoints -= 1;
        } else {
            self.earlier_savepoints = self.earlier_savepoints.saturating_sub(1);
        }
    }

    /// Notes ROLLBACK TO SAVEPOINT.
    pub fn note_rollback_to_savepoint(&mut self) {
        // Without an outer savepoint, a second rollback can only go to the same one, as in a retry loop.
        let is_repeated = self.has_rolled_back && self.earlier_savepoints == 0;
        if self.later_savepoints > 0 {
            self.later_savepoints -= 1;
            self.has_rolled_back = true;
        } else if !is_repeated {
            self.has_changes = false;
            self.has_rolled_back = false;
        }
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
            ("set undo release write set undo undo undo", Discards),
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
