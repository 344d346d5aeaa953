//! Describes what processes have opted out of, and their refused writes, for `accede status` and the console.

use accede_proto::v1::{DatabaseReplication, ProcessGroup};

use crate::text;

/// The opt-out of a proxy that does not refuse unmarked writes.
pub const UNMARKED_WRITES_RUN: &str = "--require-transaction=false";

/// The headings of [`row`].
pub const COLUMNS: [&str; 8] = [
    "process",
    "kind",
    "version",
    "mode",
    "opted out",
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
        match &group.opted_out[..] {
            [] if group.safety == 0 => "unknown".to_owned(),
            options => or_dash(&options.join(", ")),
        },
        match (group.unmarked_writes, group.refused_writes) {
            (unmarked, 0) if group.kind == "proxy" => unmarked.to_string(),
            (_, 0) => or_dash(""),
            (unmarked, refused) if runs_unmarked_writes(group) => {
                format!("{unmarked} ({refused} refused)")
            }
            (_, refused) => format!("{refused} refused"),
        },
        hosts,
        match group.silent_ms {
            ..1000 => "now".to_owned(),
            ms => format!("{} ago", text::duration(ms / 1000 * 1000)),
        },
    ]
}

fn runs_unmarked_writes(group: &ProcessGroup) -> bool {
    group.opted_out.iter().any(|it| it == UNMARKED_WRITES_RUN)
}

/// What to do about a group that is less safe than the defaults.
#[must_use]
pub fn remedy(group: &ProcessGroup) -> Option<String> {
    let (kind, name, options) = (&group.kind, &group.name, group.opted_out.join(" and "));
    Some(match () {
        () if group.safety > 0 => return None,
        () if options.is_empty() => format!(
            "The {kind} \"{name}\" does not report that it has the safe defaults. Upgrade its Accede."
        ),
        () if runs_unmarked_writes(group) && group.unmarked_writes > 0 => format!(
            "The {kind} {name} has opted out with {options}, and has had {}. Mark the clients \
             that its log names, and remove that option once the count has stopped growing.",
            text::count(group.unmarked_writes, "unmarked write")
        ),
        () => format!("The {kind} {name} has opted out with {options}. Restart it without that."),
    })
}

/// What to do about a group that has refused writes.
#[must_use]
pub fn refusals(group: &ProcessGroup) -> Option<String> {
    (group.refused_writes > 0).then(|| {
        format!(
            "The {} {} has refused {} since its start. The errors name the tables; pass the XID \
             on to that code, or mark it with `job` or `local`.",
            group.kind,
            group.name,
            text::count(group.refused_writes, "unmarked write")
        )
    })
}

/// How a database replicates.
#[must_use]
pub fn replication(database: &DatabaseReplication) -> &'static str {
    if database.synchronous {
        "synchronous"
    } else {
        "none or asynchronous"
    }
}
