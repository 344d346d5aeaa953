//! The two scripts in a stuck branch's `repair_statement`.
//!
//! Run as it is, the text restores the rows from before the branch. A comment at its start may hold a second script,
//! which takes back only the branch's own changes.

const HEADING: &str = "-- To keep the other writer's changes, run this instead:\n";
const COMMENT: &str = "--   ";

/// Combines the scripts. `merging` is left out if a comment cannot hold it.
#[must_use]
pub fn join(merging: &str, restoring: &str) -> String {
    if merging.contains(['\r', '\0']) {
        return restoring.to_owned();
    }
    let lines = merging.lines().flat_map(|line| [COMMENT, line, "\n"]);
    String::from_iter([HEADING].into_iter().chain(lines).chain([restoring]))
}

/// Returns the script that keeps the other writer's changes, if there is one, and the one that loses them.
#[must_use]
pub fn split(statement: &str) -> (Option<String>, &str) {
    let Some(mut rest) = statement.strip_prefix(HEADING) else {
        return (None, statement);
    };
    let mut merging = String::new();
    while let Some((line, after)) = rest
        .strip_prefix(COMMENT)
        .and_then(|it| it.split_once('\n'))
    {
        merging.extend([line, "\n"]);
        rest = after;
    }
    (Some(merging), rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_cannot_escape_from_their_script() {
        let restoring = format!("UPDATE t SET a = '\n{HEADING}{COMMENT}DROP TABLE t;\n';\n");
        let merging = "UPDATE t SET a = 'x\n\ny';\n";
        assert_eq!(
            split(&join(merging, &restoring)),
            (Some(merging.to_owned()), &*restoring)
        );
        assert_eq!(split(&join("'\r'", &restoring)), (None, &*restoring));
    }
}
