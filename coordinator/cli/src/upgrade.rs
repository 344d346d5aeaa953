//! Finds the sections of `docs/operations/upgrading.md` that a coordinator or a database needs.

use accede_explain::members::LEVEL_HEADER;
use accede_proto::v1::{EffectiveSettings, Empty, insight_client::InsightClient};
use accede_rm_agent::schema;
use serde::Serialize;
use tonic::{Code, Response, Status};

use crate::{client::Coordinator, escape, schema::sentence};

/// Each release's section, format level, and last migration for PostgreSQL.
const RELEASES: [(&str, u32, i64); 7] = [
    ("From 30e0147", 0, 2),
    ("From 9a19cc0", 5, 5),
    ("From 74c5d9c8", 7, 7),
    ("From f6d5d474", 11, 10),
    ("From c7f6c48f", 12, 11),
    ("From 892e7a53", 12, 12),
    ("From 76c53d08", 12, 13),
];

/// What `accede status` and `accede schema check` add to their results. It never fails a command.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Upgrade {
    #[serde(rename = "upgrade_sections", skip_serializing_if = "Vec::is_empty")]
    sections: Vec<&'static str>,
    /// The error from determining the version.
    #[serde(rename = "upgrade_unknown", skip_serializing_if = "Option::is_none")]
    unknown: Option<String>,
    /// The sentences that say what is out of date.
    #[serde(skip)]
    finding: String,
}

impl Upgrade {
    /// Examines the member that `client` is connected to, which need not be the leader.
    pub(crate) async fn of_coordinator(client: &Coordinator) -> Self {
        let mut insight = InsightClient::new(client.connection.clone());
        match level(&insight.get_settings(Empty {}).await) {
            Ok(level) => Self::at_level(level, &client.address),
            Err(status) => Self::unknown(client.failure(status).to_string()),
        }
    }

    fn at_level(found: u32, address: &str) -> Self {
        if found >= accede_core::codec::LEVEL {
            return Self::default();
        }
        let releases = RELEASES.iter().filter(|(_, level, _)| *level >= found);
        Self {
            sections: releases.map(|(section, ..)| *section).collect(),
            unknown: None,
            finding: format!("the coordinator at {address} is older than this command."),
        }
    }

    /// Examines Accede's tables in a database.
    pub(crate) async fn of_database(url: &str) -> Self {
        let found = match schema::outdated_migration(url).await {
            Ok(Some(found)) => found,
            Ok(None) => return Self::default(),
            Err(error) => return Self::unknown(sentence(&error)),
        };
        let releases = RELEASES.iter().filter(|(.., last)| *last >= found);
        Self {
            sections: releases.map(|(section, ..)| *section).collect(),
            unknown: None,
            finding: format!(
                "Accede's tables lack migrations after {found:04}, which `accede schema create \
                 URL` applies."
            ),
        }
    }

    fn unknown(reason: String) -> Self {
        Self {
            unknown: Some(reason),
            ..Self::default()
        }
    }

    /// Formats the paragraph that follows a result. It is empty if nothing is out of date.
    pub(crate) fn to_text(&self) -> String {
        match &self.unknown {
            Some(reason) => format!(
                "\n\nCould not determine which upgrade steps apply: {}",
                escape::line(reason)
            ),
            None if self.sections.is_empty() => String::new(),
            None => format!(
                "\n\nUpgrade: {}\nIn docs/operations/upgrading.md, follow \"{}\".",
                self.finding,
                self.sections.join("\", \"")
            ),
        }
    }
}

/// Reads a coordinator's format level from its response to `GetSettings`. The releases before level
/// 12 do not report theirs, so each is recognized by a setting that it introduced.
fn level(answer: &Result<Response<EffectiveSettings>, Status>) -> Result<u32, &Status> {
    let response = match answer {
        Ok(response) => response,
        Err(status) if status.code() == Code::Unimplemented => return Ok(0),
        Err(status) => return Err(status),
    };
    let has = |key: &str| response.get_ref().settings.iter().any(|one| one.key == key);
    let header = response.metadata().get(LEVEL_HEADER);
    let reported = header.and_then(|level| level.to_str().ok()?.parse().ok());
    Ok(match reported {
        Some(level) => level,
        None if has("store_failover") => 11,
        None if has("seata_xa_strict") => 7,
        None => 5,
    })
}

#[cfg(test)]
mod tests {
    use accede_proto::v1::EffectiveSetting;

    use super::*;

    fn settings(keys: &[&str]) -> Response<EffectiveSettings> {
        let settings = keys.iter().map(|key| EffectiveSetting {
            key: (*key).to_owned(),
            ..Default::default()
        });
        let settings = settings.collect();
        Response::new(EffectiveSettings { settings })
    }

    #[test]
    fn each_release_needs_its_own_section_and_the_later_ones() {
        let keys = ["listen", "seata_xa_strict", "store_failover"];
        let mut current = settings(&keys);
        let reported = accede_core::codec::LEVEL.into();
        current.metadata_mut().insert(LEVEL_HEADER, reported);
        let oldest_first = [
            Err(Status::unimplemented("")),
            Ok(settings(&keys[..1])),
            Ok(settings(&keys[..2])),
            Ok(settings(&keys)),
        ];
        let sections = RELEASES.map(|(section, ..)| section);
        for (release, answer) in oldest_first.iter().enumerate() {
            let upgrade = Upgrade::at_level(level(answer).expect("a level"), "a:1");
            assert_eq!(upgrade.sections, sections[release..]);
        }
        let upgrade = Upgrade::at_level(level(&Ok(current)).expect("a level"), "a:1");
        assert_eq!(upgrade.to_text(), "");
    }

    #[test]
    fn failed_call_is_reported_and_not_taken_for_a_release() {
        assert!(level(&Err(Status::unavailable("stopping"))).is_err());
        let text = Upgrade::unknown("stopping".to_owned()).to_text();
        assert!(text.ends_with("upgrade steps apply: stopping"), "{text}");
    }
}
