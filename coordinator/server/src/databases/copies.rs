//! Tells a database from its copies.
//!
//! A promoted replica and a restored base backup look alike from inside. What differs is that the
//! replica takes over the address, and that the original is gone. The first row that applies decides:
//!
//! | An agent reports | Verdict |
//! |---|---|
//! | the known instance, at any address | The original |
//! | another one, at an unknown address | Refused, until an operator moves the database |
//! | another one, while the known one is still seen | Undecided, and refused if that lasts |
//! | another one, where the same agent saw the known one before | The original, restarted or failed over |
//! | one that has run beside the original | Refused |
//! | one from a dump, while transactions need the original | Refused |
//! | any other | The original |

use accede_core::Place;
use accede_proto::v1::DatabasePlace;

use crate::limits::PLACES_KEPT;

/// What the leader knows besides the two places.
#[derive(Clone, Copy, Default)]
pub(super) struct Evidence {
    /// The reporting agent was accepted for the known instance.
    pub(super) was_accepted_before: bool,
    /// Some agent has seen the known instance a moment ago.
    pub(super) is_original_seen: bool,
    /// The known instance was still seen well after the reported one appeared.
    pub(super) have_both_run: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Original,
    Undecided,
    Elsewhere,
    Beside,
    Dump,
}

/// Judges a reported place, and updates the known one.
pub(super) fn judge(
    known: &mut Place,
    seen: &DatabasePlace,
    evidence: Evidence,
    is_needed: impl FnOnce() -> bool,
) -> Verdict {
    let is_known = known.instance == seen.instance;
    if !is_known {
        if !known.addresses.is_empty() && !known.addresses.contains(&seen.address) {
            return Verdict::Elsewhere;
        }
        // With its origin and its server, a copy is also recognized after its restart.
        let marks = [
            (&known.instance, &seen.instance),
            (&known.origin, &seen.origin),
            (&known.server, &seen.server),
        ];
        let marks = marks
            .into_iter()
            .filter(|(known, seen)| differ(known, seen));
        let marks = Vec::from_iter(marks.map(|(_, seen)| seen));
        if evidence.have_both_run {
            for mark in marks {
                remember(&mut known.copies, mark);
            }
            return Verdict::Beside;
        }
        if !evidence.was_accepted_before && marks.iter().any(|mark| known.copies.contains(mark)) {
            return Verdict::Beside;
        }
        if evidence.is_original_seen {
            return Verdict::Undecided;
        }
        if !evidence.was_accepted_before && differ(&known.origin, &seen.origin) && is_needed() {
            return Verdict::Dump;
        }
        known.instance.clone_from(&seen.instance);
        known.origin.clone_from(&seen.origin);
        known.server.clone_from(&seen.server);
    }
    remember(&mut known.addresses, &seen.address);
    Verdict::Original
}

/// Whether two values are both known, and not the same.
pub(super) fn differ(one: &str, other: &str) -> bool {
    !one.is_empty() && !other.is_empty() && one != other
}

fn remember(list: &mut Vec<String>, new: &String) {
    if !list.contains(new) {
        list.insert(0, new.clone());
        list.truncate(PLACES_KEPT);
    }
}

impl Verdict {
    /// Returns the reason and the remedy, unless the database is accepted.
    pub(super) fn explain(self, resource: &str, known: &Place, address: &str) -> Option<String> {
        let why = match self {
            Self::Original => return None,
            Self::Undecided => "another server had that database a moment ago",
            Self::Elsewhere => &format!("that database is at {}", known.addresses.join(" and ")),
            Self::Beside => "it has run at the same time as the original",
            Self::Dump => {
                "it was made from a dump or by logical replication, and open transactions need the original"
            }
        };
        Some(format!(
            "the database at {address} may be a copy of {resource:?}: {why}. Give a copy a \
             coordinator of its own, with `accede schema adopt URL`. If it replaces the original, \
             run `accede resource move {resource} {address}`"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::{Verdict::*, *};

    #[test]
    fn only_a_successor_at_a_known_address_replaces_a_database() {
        let none = Evidence::default();
        let running = Evidence {
            is_original_seen: true,
            ..none
        };
        let both = Evidence {
            have_both_run: true,
            ..running
        };
        let followed = Evidence {
            was_accepted_before: true,
            ..none
        };
        let strayed = Evidence {
            was_accepted_before: true,
            ..both
        };
        let mut known = Place::default();
        for (address, instance, origin, evidence, verdict) in [
            ("db", "first", "a", none, Original),
            ("pooler", "first", "a", running, Original),
            ("staging", "backup", "a", none, Elsewhere),
            ("db", "backup", "a", running, Undecided),
            ("db", "backup", "a", both, Beside),
            ("db", "backup", "a", none, Beside),
            ("pooler", "restarted", "a", none, Original),
            ("db", "green", "b", none, Dump),
            ("db", "green", "b", strayed, Beside),
            ("db", "green again", "b", none, Beside),
            ("db", "green", "b", followed, Original),
        ] {
            let seen = DatabasePlace {
                address: address.into(),
                instance: instance.into(),
                origin: origin.into(),
                server: String::new(),
            };
            assert_eq!(
                judge(&mut known, &seen, evidence, || true),
                verdict,
                "{seen:?}"
            );
            assert_eq!(known.instance == instance, verdict == Original);
        }
    }
}
