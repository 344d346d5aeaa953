//! Remembers which of the server's transactions have ended.
//!
//! A snapshot would not do. It does not list subtransactions, such as the local transactions of a held
//! session, so one long transaction would leave all later ids in doubt.

use std::{collections::BTreeSet, ops::Range};

use crate::limits::MAX_EXAMINED_IDS;

/// The transactions that had ended when the server was last asked.
#[derive(Clone, Debug, Default)]
pub struct Ended {
    /// All lower ids had ended.
    oldest_running: u64,
    /// These ids had ended too, except for those in `running`.
    examined: Range<u64>,
    running: BTreeSet<u64>,
    oldest_multixact: u32,
}

impl Ended {
    /// Prepares the [`question`](Self::question). It examines only the ids that were running at the
    /// last one, or have been assigned since.
    #[must_use]
    pub fn prepare() -> String {
        format!(
            "PREPARE ended (int8, int8[]) AS
             SELECT oldest, first, next,
               (SELECT datminmxid FROM pg_catalog.pg_database WHERE datname = current_database()),
               (SELECT string_agg(id::text, ' ')
                FROM (SELECT unnest($2) UNION ALL SELECT generate_series(first, next - 1)) ids (id)
                WHERE txid_status(id) = 'in progress')
             FROM (SELECT oldest, greatest($1, oldest, next - {MAX_EXAMINED_IDS}), next
                   FROM (SELECT txid_snapshot_xmin(txid_current_snapshot()),
                           txid_snapshot_xmax(txid_current_snapshot())) snapshot (oldest, next)
                   OFFSET 0) bounds (oldest, first, next)"
        )
    }

    /// The statement whose row is the argument of [`updated`](Self::updated).
    #[must_use]
    pub fn question(&self) -> String {
        let running = Vec::from_iter(self.running.iter().map(u64::to_string)).join(",");
        format!("EXECUTE ended({}, '{{{running}}}')", self.examined.end)
    }

    /// Adds the answer to the [`question`](Self::question).
    #[must_use]
    pub fn updated(&self, row: &[String]) -> Option<Self> {
        let [oldest, first, next, oldest_multixact, running] = row else {
            return None;
        };
        let running = running.split_whitespace().map(|id| id.parse().ok());
        let mut running: BTreeSet<u64> = running.collect::<Option<_>>()?;
        let mut examined = first.parse().ok()?..next.parse().ok()?;
        if examined.start == self.examined.end {
            examined.start = self.examined.start;
        }
        // Forgetting the oldest ids keeps the next question short.
        if let Some(&forgotten) = running.iter().rev().nth(MAX_EXAMINED_IDS) {
            examined.start = examined.start.max(forgotten + 1);
        }
        Some(Self {
            oldest_running: oldest.parse().ok()?,
            running: running.split_off(&examined.start),
            examined,
            oldest_multixact: oldest_multixact.parse().ok()?,
        })
    }

    /// Whether a row with this `xmax` certainly had no running locker or writer. SQL cannot see whether
    /// an `xmax` is a transaction's id or a multixact's, so it must not be a possible multixact.
    pub(super) fn is_unlocked(&self, xmax: u32, next_multixact: u32) -> bool {
        let since_oldest = |id: u32| id.wrapping_sub(self.oldest_multixact);
        xmax == 0 || since_oldest(xmax) >= since_oldest(next_multixact) && self.includes(xmax)
    }

    /// A row has only the lower half of an id, which wraps around.
    fn includes(&self, short_id: u32) -> bool {
        let next = self.examined.end;
        let age = next.wrapping_sub(short_id.into()) % (1 << 32);
        let id = next
            .checked_sub(age)
            .filter(|_| (1..1 << 31).contains(&age));
        id.is_some_and(|id| {
            id < self.oldest_running || self.examined.contains(&id) && !self.running.contains(&id)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(ended: &Ended, [oldest, first, next]: [u64; 3], running: &str) -> Ended {
        let row = [oldest, first, next, 5].map(|number| number.to_string());
        ended
            .updated(&[&row[..], &[running.into()]].concat())
            .unwrap()
    }

    fn free(ended: &Ended, ids: Range<u32>) -> Vec<u32> {
        ids.filter(|id| ended.is_unlocked(*id, 5)).collect()
    }

    #[test]
    fn answers_add_up_unless_ids_between_them_were_not_examined() {
        let ended = after(&Ended::default(), [101, 101, 105], "101 103");
        assert_eq!(free(&ended, 100..110), [100, 102, 104]);
        assert_eq!(ended.question(), "EXECUTE ended(105, '{101,103}')");
        let ended = after(&ended, [101, 105, 107], "101 106");
        assert_eq!(free(&ended, 100..110), [100, 102, 103, 104, 105]);
        let ended = after(&ended, [101, 108, 109], "101 106");
        assert_eq!(free(&ended, 100..110), [100, 108]);
    }

    #[test]
    fn possible_multixact_is_never_free() {
        let ended = after(&Ended::default(), [100, 100, 100], "");
        let free = |next| Vec::from_iter((3..9).filter(|id| ended.is_unlocked(*id, next)));
        assert_eq!(free(7), [3, 4, 7, 8]);
        assert_eq!(free(4), [4], "the multixacts have wrapped around");
    }

    #[test]
    fn ids_are_told_apart_across_a_wraparound() {
        let wrap = 1 << 32;
        let running = format!("{} {}", wrap - 3, wrap + 4);
        let ended = after(&Ended::default(), [wrap - 3, wrap - 3, wrap + 5], &running);
        let top = u32::MAX;
        assert_eq!(free(&ended, top - 3..top), [top - 3, top - 1]);
        assert_eq!(free(&ended, 3..9), [3]);
    }

    #[test]
    fn forgotten_running_ids_stay_in_doubt() {
        let running = Vec::from_iter((100..3000).step_by(2).map(|id| id.to_string()));
        let ended = after(&Ended::default(), [100, 100, 3000], &running.join(" "));
        assert_eq!(ended.running.len(), MAX_EXAMINED_IDS);
        assert_eq!(free(&ended, 99..1004), [99, 999, 1001, 1003]);
    }
}
