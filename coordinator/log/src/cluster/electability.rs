//! Explains why a cluster has no leader, by applying the election rule to hypothetical states in
//! which voters are restarted or upgraded.

use std::collections::BTreeSet;

use super::election::{can_win, leader_in};
use super::probe::Reachable;
use super::view::View;
use super::wire::Hello;

/// Whether a cluster can elect a leader, and what is needed if it cannot.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Electability {
    /// The cluster has a leader, or a reachable member can be elected.
    Leader,
    /// An election needs some of these voters to be started, or upgraded if they are running.
    Needs(BTreeSet<u64>),
    /// No election can succeed, even if every voter that still has its data returns.
    Recovery,
}

/// `reachable` must come from `own` and `probed`, or a voter could count as both present and lost.
pub(super) fn electability(
    view: &View,
    reachable: &Reachable,
    own: &Hello,
    probed: &[Hello],
) -> Electability {
    if view.voters.is_empty() || leader_in(view, reachable).is_some() {
        return Electability::Leader;
    }
    // Finds a new node that responds under the name of the voter `id`.
    let successor = |id: u64| {
        let name = &view.nodes.get(&id)?.name;
        probed.iter().chain([own]).find(|hello| {
            let is_new =
                hello.cluster.is_empty() || hello.has_same_lineage(own) && hello.node != id;
            hello.name == *name && is_new
        })
    };
    // A voter's data counts as lost if a new node responds under its name. The exception is a
    // new node with a longer log than this member's: it may have become a voter since, and
    // reports its own assessment. A node that is still opening its log may be such a one.
    let is_behind =
        |new: &Hello| (new.is_running || new.cluster.is_empty()) && new.last <= own.last;
    let is_lost = |id| successor(id).is_some_and(is_behind);
    let mut electability = assess(view, reachable, is_lost);
    if let Electability::Needs(voters) = &mut electability {
        voters.retain(|id| successor(*id).is_none());
    }
    electability
}

fn assess(view: &View, reachable: &Reachable, is_lost: impl Fn(u64) -> bool) -> Electability {
    let elects = |all: &Reachable| all.values().any(|hello| can_win(hello, view, all));
    let longest = reachable.values().filter_map(|hello| hello.last).max();
    let newest = reachable
        .values()
        .map(|hello| hello.level)
        .max()
        .unwrap_or(0);
    let mut assumed = reachable.clone();
    for hello in assumed.values_mut() {
        // Assume that every member has noticed the loss of the leader, as each soon will.
        hello.is_leaderless = true;
    }
    if elects(&assumed) {
        return Electability::Leader;
    }
    let mut needed = BTreeSet::new();
    for hello in assumed.values_mut().filter(|hello| hello.level < newest) {
        hello.level = newest;
        needed.extend(view.votes(hello.node).then_some(hello.node));
    }
    if elects(&assumed) {
        return Electability::Needs(needed);
    }
    let voters = view.voters.iter().flatten().copied();
    let down: BTreeSet<u64> = voters
        .filter(|id| !reachable.contains_key(id) && !is_lost(*id))
        .collect();
    for &node in &down {
        let returned = Hello {
            node,
            last: longest,
            level: newest,
            is_leaderless: true,
            ..Hello::default()
        };
        assumed.insert(node, returned);
    }
    if elects(&assumed) {
        Electability::Needs(down)
    } else {
        Electability::Recovery
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::wire::Mark;

    /// Returns whether a test cluster can elect a leader. Each letter describes one voter: `i`
    /// intact, `t` log truncated, `d` down, `l` data lost, `o` older version and lagging.
    fn electability_of(voters: &str) -> Electability {
        let states = || (0_u64..).zip(voters.chars());
        let view = View {
            voters: vec![states().map(|(id, _)| id).collect()],
            ..View::default()
        };
        let running = states().filter(|(_, state)| !"dl".contains(*state));
        let reachable = running.map(|(node, state)| {
            let index = if state == 'i' { 9 } else { 8 };
            let hello = Hello {
                node,
                has_log: true,
                is_truncated: state == 't',
                level: if state == 'o' { 12 } else { 13 },
                last: Some(Mark { term: 1, index }),
                ..Hello::default()
            };
            (node, hello)
        });
        let is_lost = |id| states().any(|state| state == (id, 'l'));
        assess(&view, &reachable.collect(), is_lost)
    }

    #[test]
    fn voter_states_determine_whether_a_leader_can_be_elected_and_which_voters_are_needed() {
        let needs = |ids: &[u64]| Electability::Needs(ids.iter().copied().collect());
        for (voters, expected) in [
            ("iid", Electability::Leader),
            ("iil", Electability::Leader),
            ("ttt", Electability::Leader),
            ("iiitl", Electability::Leader),
            ("itd", needs(&[2])),
            ("idl", needs(&[1])),
            ("idd", needs(&[1, 2])),
            ("iol", needs(&[1])),
            ("iitdl", needs(&[3])),
            ("itl", Electability::Recovery),
            ("dtl", Electability::Recovery),
            ("ill", Electability::Recovery),
            ("iittl", Electability::Recovery),
        ] {
            assert_eq!(electability_of(voters), expected, "{voters}");
        }
    }
}
