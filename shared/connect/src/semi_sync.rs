//! Determines whether every commit on MySQL or MariaDB waits for a replica.

/// The shortest timeout of semi-synchronous replication that counts as none, in milliseconds. It
/// cannot be turned off, but nobody leaves a database without commits for a week.
const ENDLESS_WAIT_MS: u64 = 7 * 24 * 3600 * 1000;

/// Shows the variables that [`why_asynchronous`] reads.
pub const VARIABLES: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name LIKE 'rpl_semi_sync%' \
    OR Variable_name IN ('log_bin', 'wsrep_on', 'group_replication_group_name'); \
    SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync%status'";

/// Returns why a commit may not wait. `get` returns the empty string for a missing variable.
pub fn why_asynchronous<'a>(get: impl Fn(&str) -> &'a str) -> Option<String> {
    // A majority of a group or of a Galera cluster receives each transaction before it commits.
    if !get("group_replication_group_name").is_empty() || get("wsrep_on") == "ON" {
        return None;
    }
    let (source, replica) = match get("rpl_semi_sync_source_enabled") {
        "" => ("master", "slave"),
        _ => ("source", "replica"),
    };
    let prefix = format!("rpl_semi_sync_{source}");
    let is_on = |name: &str| get(name) == "ON";
    let timeout = get(&format!("{prefix}_timeout"));
    Some(
        if !is_on("log_bin") || !is_on(&format!("{prefix}_enabled")) {
            "semi-synchronous replication is off; turn it on".to_owned()
        } else if timeout.parse().unwrap_or(0) < ENDLESS_WAIT_MS {
            format!(
                "{prefix}_timeout ends the wait after {timeout} ms; set it to {}",
                u32::MAX
            )
        } else if !is_on(&format!("{prefix}_wait_no_{replica}")) {
            format!("{prefix}_wait_no_{replica} is off; turn it on")
        } else if !is_on(&format!("Rpl_semi_sync_{source}_status")) {
            "semi-synchronous replication has timed out; let a replica catch up".to_owned()
        } else {
            return None;
        },
    )
}

/// Whether other sessions see a commit before the replica has it, which is MariaDB's default.
pub(crate) fn shows_commits_early<'a>(get: impl Fn(&str) -> &'a str) -> bool {
    ["master", "source"].into_iter().any(|role| {
        get(&format!("rpl_semi_sync_{role}_enabled")) == "ON"
            && get(&format!("rpl_semi_sync_{role}_wait_point")) != "AFTER_SYNC"
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_point_counts_only_while_semi_synchronous_replication_is_on() {
        for (role, enabled, wait_point, is_early) in [
            ("master", "ON", "AFTER_COMMIT", true),
            ("source", "ON", "AFTER_COMMIT", true),
            ("master", "ON", "AFTER_SYNC", false),
            // As on a Galera node.
            ("master", "OFF", "AFTER_COMMIT", false),
        ] {
            let get = |name: &str| match name.strip_prefix(&format!("rpl_semi_sync_{role}_")) {
                Some("enabled") => enabled,
                Some("wait_point") => wait_point,
                _ => "",
            };
            assert_eq!(shows_commits_early(get), is_early, "{role} {wait_point}");
        }
    }
}
