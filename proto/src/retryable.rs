//! Marks the reason for a branch's failure as one after which the whole transaction may be retried.
//!
//! The mark is the start of the reason's text. So it is logged and stored with the reason.

const FAILURE: &str = "retryable failure: ";
const DEADLOCK: &str = "retryable deadlock: ";

/// The whole reason with which a leader rolls back a transaction whose calls it cannot vouch for.
pub const NEW_LEADER: &str = "retryable failure: the coordinator has restarted or changed its \
    leader since the begin, so it cannot tell whether a call has already run";

/// The start of the reason with which an agent rolls back a transaction that may build on undone rows.
pub const UNDONE_ROWS: &str = "retryable failure: a statement has met undecided rows";

/// What precedes the application's reason for a rollback after such an error.
pub const HIDDEN_DUPLICATE: &str =
    "retryable failure: an undecided row has caused a duplicate key: ";

/// The reason that an agent reports for a failed branch.
#[must_use]
pub fn reason(why: String, is_retryable: bool) -> String {
    match is_retryable {
        true => format!("{FAILURE}{why}"),
        // A trigger can raise any text.
        false if is_marked(&why) => format!("{why:?}"),
        false => why,
    }
}

/// The reason with which the coordinator rolls back the victim of a deadlock.
#[must_use]
pub fn deadlock(cycle: &str) -> String {
    format!("{DEADLOCK}{cycle}")
}

/// Whether a reason says that the transaction may be retried.
#[must_use]
pub fn is_marked(reason: &str) -> bool {
    reason.starts_with(FAILURE) || reason.starts_with(DEADLOCK)
}

/// The cycle in a reason that [`deadlock`] made.
#[must_use]
pub fn cycle(reason: &str) -> Option<&str> {
    reason.strip_prefix(DEADLOCK)
}

/// The branch's own reason within the detail of a rollback reason, which starts with `branch 1: `.
#[must_use]
pub fn of_branch(detail: &str) -> &str {
    detail.split_once(": ").map_or("", |(_, reason)| reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_is_marked_only_if_the_agent_says_so_whatever_its_text() {
        for why in ["", "it failed", FAILURE, DEADLOCK] {
            for is_retryable in [false, true] {
                let reason = reason(why.to_owned(), is_retryable);
                assert_eq!(is_marked(&reason), is_retryable, "{reason}");
                assert_eq!(cycle(&reason), None, "{reason}");
            }
        }
        let detail = format!("branch 2: {}", deadlock("a: b"));
        assert!(is_marked(of_branch(&detail)));
        assert_eq!(cycle(of_branch(&detail)), Some("a: b"));
    }
}
