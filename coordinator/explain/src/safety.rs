//! Describes which processes have the safety level, for `accede status` and the console.

use accede_proto::v1::{DatabaseReplication, ProcessGroup};

use crate::text;

/// The headings of [`row`].
pub const COLUMNS: [&str; 8] = [
    "process",
    "kind",
    "version",
    "mode",
    "safety",
    "unmarked writes",
    "hosts",
    "last seen",
];

/// A group of processes as the cells of a table.
#[must_use]
pub fn row(group: &ProcessGroup) -> [String; 8] {
    let or_dash = |text: &str| if text.is_empty() { "-" } else { text }.to_owned();
    let mut hosts = or_dash(&group.hosts.join(", "));
    if group.count > 1 {
        hosts += &format!(" ({} processes)", group.count);
    }
    [
        group.name.clone(),
        group.kind.clone(),
        match group.version.as_str() {
            "" => "unknown".to_owned(),
            version => format!("{} {version}", group.library),
        },
        or_dash(&group.mode),
        match group.safety {
            0 => "off".to_owned(),
            level => level.to_string(),
        },
        match group.kind.as_str() {
            "proxy" => group.unmarked_writes.to_string(),
            _ => or_dash(""),
        },
        hosts,
        match group.silent_ms {
            ..1000 => "now".to_owned(),
            ms => format!("{} ago", text::duration(ms / 1000 * 1000)),
        },
    ]
}

/// What to do about a group that lacks the level.
#[must_use]
pub fn remedy(group: &ProcessGroup) -> Option<String> {
    let (kind, name) = (&group.kind, &group.name);
    Some(match () {
        () if group.safety > 0 => return None,
        () if group.version.is_empty() => format!(
            "The {kind} {name} does not report a safety level. Upgrade its Accede, and start it \
             with ACCEDE_SAFETY=1."
        ),
        () if group.unmarked_writes > 0 => format!(
            "The {kind} {name} lacks the safety level, which would have refused {}. Once that \
             count has stopped growing, restart it with ACCEDE_SAFETY=1.",
            text::count(group.unmarked_writes, "unmarked write")
        ),
        () => format!("The {kind} {name} lacks the safety level. Restart it with ACCEDE_SAFETY=1."),
    })
}

/// How a database replicates.
#[must_use]
pub fn replication(database: &DatabaseReplication) -> &'static str {
    match database.synchronous {
        true => "synchronous",
        false => "none or asynchronous",
    }
}
