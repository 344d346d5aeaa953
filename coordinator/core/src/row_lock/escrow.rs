//! Checks that an escrow column stays within its bounds no matter which undecided transactions roll
//! back.

use crate::{id::Xid, lock_mode::ColumnDelta};

/// How far rollbacks can move a column down and up. Each total is the sum of the transactions'
/// worst cases, because any of them may roll back, in any order.
#[derive(Default)]
struct Swing {
    down: i128,
    up: i128,
}

/// How far one transaction's rollback can move a column. Changes are undone newest first, so the
/// column only ever moves by the sum of the most recent changes.
#[derive(Default)]
struct Undo {
    moved: i128,
    down: i128,
    up: i128,
}

impl Undo {
    /// Extends the simulated rollback by undoing one more change, `delta`. Call this from the
    /// newest change to the oldest.
    fn then(&mut self, delta: i64) {
        self.moved += i128::from(delta);
        self.down = self.down.max(self.moved);
        self.up = self.up.max(-self.moved);
    }
}

impl Swing {
    fn add(&mut self, undo: &Undo) {
        self.down += undo.down;
        self.up += undo.up;
    }
}

/// Returns whether granting the change `mine` to `xid` keeps the column within its bounds. `held`
/// contains the granted changes to the same column, grouped by transaction and in branch order.
pub(super) fn stays_in_bounds<'a>(
    xid: Xid,
    mine: &ColumnDelta,
    held: impl DoubleEndedIterator<Item = (Xid, &'a ColumnDelta)>,
) -> bool {
    let (mut lower, mut upper) = (mine.lower, mine.upper);
    let mut own = Undo::default();
    own.then(mine.delta);
    let (mut others, mut other, mut of) = (Swing::default(), Undo::default(), None);
    for (holder, change) in held.rev() {
        lower = lower.max(change.lower);
        upper = upper.min(change.upper);
        if holder == xid {
            own.then(change.delta);
            continue;
        }
        if of != Some(holder) {
            others.add(&other);
            (other, of) = (Undo::default(), Some(holder));
        }
        other.then(change.delta);
    }
    others.add(&other);
    if of.is_none() {
        // With no other holder, a rollback only restores values that the column had before, so it
        // stays within bounds.
        return true;
    }
    others.add(&own);
    let value = i128::from(mine.value);
    value - others.down >= i128::from(lower) && value + others.up <= i128::from(upper)
}

#[cfg(test)]
mod tests {
    use alloc::{vec, vec::Vec};

    use super::*;

    fn change(delta: i64, value: i64) -> ColumnDelta {
        ColumnDelta {
            column: "count".into(),
            delta,
            value,
            lower: 0,
            upper: 10,
        }
    }

    fn xid(n: u64) -> Xid {
        Xid::new(n).expect("not zero")
    }

    fn fits(mine: &ColumnDelta, held: &[(u64, ColumnDelta)]) -> bool {
        let held: Vec<_> = held.iter().map(|(n, change)| (xid(*n), change)).collect();
        stays_in_bounds(xid(1), mine, held.into_iter())
    }

    #[test]
    fn concurrent_decrements_within_bounds_are_allowed() {
        // The column started at 10, and two other transactions subtracted 4 and 3. If all roll
        // back, it is 10 again.
        assert!(fits(
            &change(-3, 0),
            &[(2, change(-4, 6)), (3, change(-3, 3))]
        ));
    }

    #[test]
    fn decrement_cannot_spend_an_uncommitted_increment() {
        // Another transaction added the 5 that this decrement would rely on.
        let held = [(2, change(5, 5))];
        assert!(!fits(&change(-3, 2), &held), "5 - 3 - 5 < 0");
        assert!(fits(&change(-3, 5), &held), "there was more to begin with");
    }

    #[test]
    fn increment_is_refused_if_a_rollback_would_exceed_the_upper_bound() {
        let held = [(2, change(-5, 5))];
        assert!(!fits(&change(3, 8), &held), "8 + 5 > 10");
        assert!(fits(&change(3, 5), &held));
    }

    #[test]
    fn bounds_check_undoes_each_transactions_changes_newest_first() {
        let taker = (2, change(-1, 9));
        // The transaction added 5 and now subtracts 3, so its undo never goes below the initial
        // value.
        assert!(fits(&change(-3, 2), &[(1, change(5, 6)), taker]));
        // The other transaction subtracted 5 and added it back, so undoing its changes in reverse
        // takes the column down to 0 on the way.
        let passes = [(1, change(-5, 0)), (1, change(5, 5))];
        let held = vec![passes[0].clone(), passes[1].clone()];
        let held: Vec<_> = held.into_iter().map(|(_, c)| (2, c)).collect();
        assert!(!fits(&change(-5, 0), &held));
    }

    #[test]
    fn narrowest_bounds_of_all_holders_apply() {
        let mut narrow = change(-1, 9);
        narrow.upper = 9;
        assert!(!fits(&change(1, 9), &[(2, narrow)]), "9 + 1 > 9");
    }

    #[test]
    fn extreme_values_do_not_overflow() {
        let mut mine = change(i64::MIN, i64::MIN);
        (mine.lower, mine.upper) = (i64::MIN, i64::MAX);
        assert!(!fits(&mine, &[(2, mine.clone()), (3, mine.clone())]));
    }
}
