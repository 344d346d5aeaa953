//! Joins the waits in databases with those at the coordinator, and chooses the victims of cycles.

use std::collections::{HashMap, HashSet};

use accede_core::{BranchId, BranchStatus, DoomBranch, Resource, State, Status, Timestamp, Xid};
use accede_proto::{retryable, v1::DatabaseSession};

use super::report::Report;
use crate::limits::LOCAL_DEADLOCK_MS;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Node<'a> {
    Transaction(Xid),
    /// A plain session: its database, its id and its process id.
    Plain(&'a str, u64, u32),
}

impl<'a> Node<'a> {
    fn of(resource: &'a str, session: &DatabaseSession) -> Self {
        let plain = Self::Plain(resource, session.id, session.pid);
        Xid::new(session.xid).map_or(plain, Self::Transaction)
    }

    fn name(self) -> String {
        match self {
            Self::Transaction(xid) => xid.to_string(),
            Self::Plain(_, _, pid) => format!("session {pid}"),
        }
    }
}

struct Edge<'a> {
    from: Node<'a>,
    to: Node<'a>,
    /// The wait is known to have lasted from `since` to `until`.
    since: Timestamp,
    until: Timestamp,
    place: Place<'a>,
}

enum Place<'a> {
    /// A database, and the ids of the sessions that wait and block there.
    Database {
        resource: &'a str,
        waiter: u64,
        blocker: u64,
    },
    RowLock(Resource),
    /// A transaction's code waits for a nested transaction.
    Nested,
}

/// The `until` of a wait at the coordinator, which is known to last.
const STILL: Timestamp = Timestamp(u64::MAX);

/// The wait-for graph.
pub(super) struct Graph<'a> {
    state: &'a State,
    edges: HashMap<Node<'a>, Vec<Edge<'a>>>,
}

impl<'a> Graph<'a> {
    /// Builds the graph. Decided transactions and `victims` wait for nobody, because their waits are
    /// about to end.
    pub(super) fn new(
        state: &'a State,
        reports: &[&'a Report],
        victims: impl Iterator<Item = Xid>,
    ) -> Self {
        let mut edges: HashMap<Node<'a>, Vec<Edge<'a>>> = HashMap::new();
        let mut open = Vec::new();
        for edge in reports.iter().flat_map(|report| in_database(report)) {
            open.extend([edge.from, edge.to]);
            edges.entry(edge.from).or_default().push(edge);
        }
        let (victims, mut seen) = (HashSet::<Xid>::from_iter(victims), HashSet::new());
        while let Some(node) = open.pop() {
            let Node::Transaction(xid) = node else {
                continue;
            };
            if !seen.insert(xid) {
                continue;
            }
            let transaction = state.transaction(xid).filter(|_| !victims.contains(&xid));
            if transaction.is_none_or(|known| known.decision().is_some()) {
                edges.remove(&node);
                continue;
            }
            for edge in at_coordinator(state, xid) {
                open.push(edge.to);
                edges.entry(node).or_default().push(edge);
            }
        }
        Self { state, edges }
    }

    fn edges_of(&self, node: Node<'a>) -> std::slice::Iter<'_, Edge<'a>> {
        self.edges.get(&node).map_or(&[][..], Vec::as_slice).iter()
    }

    /// Whether a transaction waits for a plain session, directly or indirectly.
    pub(super) fn waits_for_plain(&self, xid: Xid) -> bool {
        let (mut open, mut seen) = (vec![Node::Transaction(xid)], HashSet::new());
        while let Some(node @ Node::Transaction(_)) = open.last().copied() {
            open.pop();
            let next = self.edges_of(node).map(|edge| edge.to);
            open.extend(next.filter(|next| seen.insert(*next)));
        }
        !open.is_empty()
    }

    /// Finds a deadlock that one of `waiters` is in or behind, and takes its victim out of the graph.
    pub(super) fn take_victim(&mut self, waiters: &[Xid]) -> Option<DoomBranch> {
        let mut done = HashSet::new();
        let mut starts = waiters.iter().copied().map(Node::Transaction);
        let doom = starts.find_map(|start| self.search(start, &mut done))?;
        self.edges.remove(&Node::Transaction(doom.xid));
        Some(doom)
    }

    /// Searches depth first. `open[i]` holds the unvisited edges of the node that `path[..i]` leads
    /// to, and `depth` is `i` for that node.
    fn search(&self, start: Node<'a>, done: &mut HashSet<Node<'a>>) -> Option<DoomBranch> {
        let (mut path, mut open) = (Vec::new(), vec![self.edges_of(start)]);
        let mut depth = HashMap::from([(start, 0)]);
        while let Some(edges) = open.last_mut() {
            let Some(edge) = edges.next() else {
                open.pop();
                let node = path.pop().map_or(start, |edge: &Edge<'a>| edge.to);
                depth.remove(&node);
                done.insert(node);
                continue;
            };
            if let Some(first) = depth.get(&edge.to) {
                let cycle = [&path[*first..], &[edge]].concat();
                if let Some(doom) = self.victim(cycle) {
                    return Some(doom);
                }
            } else if !done.contains(&edge.to) {
                path.push(edge);
                depth.insert(edge.to, path.len());
                open.push(self.edges_of(edge.to));
            }
        }
        None
    }

    /// Chooses the youngest transaction, preferring those that wait in a database: their statement
    /// gets the error, and they are not just in the way in a queue for a row lock.
    fn victim(&self, mut cycle: Vec<&Edge<'a>>) -> Option<DoomBranch> {
        if !is_proven(&cycle) {
            return None;
        }
        let candidates = cycle.iter().enumerate().filter_map(|(place, edge)| {
            let Node::Transaction(xid) = edge.from else {
                return None;
            };
            let (began, branch) = self.open_branch(xid)?;
            let in_database = matches!(edge.place, Place::Database { .. });
            Some((in_database, began, xid, branch, place))
        });
        let (_, _, xid, branch, place) = candidates.max()?;
        cycle.rotate_left(place);
        let waits: Vec<String> = cycle.into_iter().map(describe).collect();
        Some(DoomBranch {
            xid,
            branch,
            detail: retryable::deadlock(&waits.join(", ")),
        })
    }

    /// When a transaction began, and a branch through which it can still be rolled back.
    fn open_branch(&self, xid: Xid) -> Option<(Timestamp, BranchId)> {
        let transaction = self.state.transaction(xid)?;
        let mut branches = transaction.branches().iter();
        let branch = branches.find(|branch| branch.status() == BranchStatus::KeptOpen)?;
        (transaction.status() == Status::Active).then(|| (transaction.began_at(), branch.id()))
    }
}

fn in_database(report: &Report) -> impl Iterator<Item = Edge<'_>> {
    let resource = &*report.resource;
    report.pairs().filter_map(move |(waiter, blocker)| {
        let (since, until) = report.lasted(waiter.id, blocker.id)?;
        Some(Edge {
            from: Node::of(resource, waiter),
            to: Node::of(resource, blocker),
            since,
            until,
            place: Place::Database {
                resource,
                waiter: waiter.id,
                blocker: blocker.id,
            },
        })
    })
}

fn at_coordinator<'a>(state: &State, xid: Xid) -> Vec<Edge<'a>> {
    let edge = |to, since, place| Edge {
        from: Node::Transaction(xid),
        to: Node::Transaction(to),
        since,
        until: STILL,
        place,
    };
    let nested = state.nested_in(xid);
    let nested = nested.map(|inner| edge(inner.xid(), inner.began_at(), Place::Nested));
    let mut edges: Vec<Edge<'a>> = nested.collect();
    for request in state.waiting(xid) {
        let place = || Place::RowLock(request.resource.clone());
        let ahead = request.blocked_by.iter();
        edges.extend(ahead.map(|ahead| edge(*ahead, request.since, place())));
    }
    edges
}

/// Whether all waits of a cycle lasted at the same time. Reports are read at different times, so
/// waits that followed each other can also form a cycle.
///
/// A database ends a deadlock among its own sessions itself, and may choose another victim. It gets
/// the time for that.
fn is_proven(cycle: &[&Edge<'_>]) -> bool {
    let is_one_session = |(edge, next): (&&Edge<'_>, &&Edge<'_>)| match (&edge.place, &next.place) {
        (
            Place::Database {
                resource, blocker, ..
            },
            Place::Database {
                resource: same,
                waiter,
                ..
            },
        ) => resource == same && blocker == waiter,
        _ => false,
    };
    let mut links = cycle.iter().zip(cycle.iter().cycle().skip(1));
    let is_local = links.all(is_one_session);
    let since = cycle.iter().map(|edge| edge.since).max();
    let until = cycle.iter().map(|edge| edge.until).min();
    since.map(|since| since.plus(if is_local { LOCAL_DEADLOCK_MS } else { 0 })) <= until
}

fn describe(edge: &Edge<'_>) -> String {
    let (from, to) = (edge.from.name(), edge.to.name());
    match &edge.place {
        Place::Database { resource, .. } => format!("{from} waits for {to} in {resource}"),
        Place::RowLock(resource) => format!("{from} waits for a row lock of {to} on {resource}"),
        Place::Nested => format!("{from} waits for its nested transaction {to}"),
    }
}
