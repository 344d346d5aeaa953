//! Lists the models, each with the faults that it allows and the violation, if any, that the search
//! is expected to find.

use std::{
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
};

use crate::{
    accede::{Accede, Planted},
    e3pc::E3pc,
    explorer::{Explored, Model, explore},
    forecast::Forecast,
    held::{Bug, Held},
    limits::{self, Faults},
    ordinary::Ordinary,
    paxos::Paxos,
    postponed::Postponed,
    redlock::RedLock,
    registration::{Answer, Registration, Safeguard},
    rules::Finding,
    skeen::{Fault, Skeen},
    two_phase::TwoPhase,
};

/// A model, and the violation that the search is expected to find in it, if any.
struct Check {
    name: &'static str,
    nodes: String,
    faults: String,
    expected: Option<Finding>,
    run: Box<dyn Fn() -> Explored + Sync>,
}

fn check<M: Model + Sync + 'static>(
    name: &'static str,
    nodes: &str,
    faults: &str,
    expected: Option<Finding>,
    model: M,
) -> Check {
    Check {
        name,
        nodes: nodes.to_owned(),
        faults: faults.to_owned(),
        expected,
        run: Box::new(move || explore(&model, limits::STATES)),
    }
}

fn two_phase() -> Vec<Check> {
    let nodes = format!("1 coordinator, {} participants", limits::PARTICIPANTS);
    let two_phase = |name, faults, expected, restarts| {
        check(name, &nodes, faults, expected, TwoPhase { restarts })
    };
    vec![
        two_phase(
            "2pc",
            "messages late, duplicated, lost; crashes",
            None,
            true,
        ),
        two_phase(
            "2pc, coordinator stays down",
            "only the coordinator's crash",
            Some(Finding::Blocked),
            false,
        ),
    ]
}

fn skeen() -> Vec<Check> {
    let nodes = format!("1 coordinator, {} participants", limits::PARTICIPANTS);
    let skeen =
        |name, faults, expected, fault| check(name, &nodes, faults, expected, Skeen { fault });
    vec![
        skeen("textbook 3pc", "detected crashes", None, Fault::None),
        skeen(
            "textbook 3pc, partial broadcast",
            "detected crashes, including between two orders",
            Some(Finding::Tear),
            Fault::PartialBroadcast,
        ),
        skeen(
            "textbook 3pc, partition",
            "detected crashes, one partition",
            Some(Finding::Tear),
            Fault::Partition,
        ),
    ]
}

fn e3pc() -> Vec<Check> {
    let nodes = format!("{} nodes", limits::E3PC_NODES);
    let e3pc = |name, expected, follows_newest_attempt, faults: Faults| {
        let model = E3pc {
            follows_newest_attempt,
            faults,
        };
        check(name, &nodes, &faults.text(), expected, model)
    };
    let tear = Some(Finding::Tear);
    vec![
        e3pc("e3pc", None, true, limits::E3PC_OVERTAKEN),
        e3pc("e3pc, crashes", None, true, limits::E3PC_CRASHED),
        e3pc(
            "e3pc, planted: any pre-commit counts",
            tear,
            false,
            limits::E3PC_OVERTAKEN,
        ),
    ]
}

fn accede() -> Vec<Check> {
    let accede = |name, coordinators, expected, planted, faults: Faults| {
        let nodes = match coordinators {
            1 => format!("1 coordinator, {} participants", limits::BRANCHES),
            n => format!("{n} coordinators, {} participants", limits::BRANCHES),
        };
        let model = Accede {
            coordinators,
            planted,
            faults,
        };
        check(name, &nodes, &faults.text(), expected, model)
    };
    let correct = |name, nodes, faults| accede(name, nodes, None, Planted::Nothing, faults);
    let tears = |name, planted| {
        accede(
            name,
            3,
            Some(Finding::Tear),
            planted,
            limits::ACCEDE_OVERTAKEN,
        )
    };
    vec![
        correct("accede", 3, limits::ACCEDE_OVERTAKEN),
        correct("accede, crashes", 3, limits::ACCEDE_CRASHED),
        correct("accede, one coordinator", 1, limits::ACCEDE_ALONE),
        tears(
            "accede, planted: aborts on timeout",
            Planted::AbortOnSilence,
        ),
        tears("accede, planted: no read barrier", Planted::NoReadBarrier),
        tears(
            "accede, planted: revocable pre-commit",
            Planted::RevocablePreCommit,
        ),
        tears(
            "accede, planted: commits before pre-commit",
            Planted::CommitBeforePreCommit,
        ),
        accede(
            "accede, planted: waits for every vote",
            1,
            Some(Finding::Blocked),
            Planted::NoExpiry,
            limits::ACCEDE_ALONE,
        ),
    ]
}

fn held() -> Vec<Check> {
    let nodes = format!("1 coordinator, {} databases", limits::HELD_BRANCHES);
    let held = |name, commits_last, planted: Option<Bug>| {
        let faults = "messages late, duplicated, lost; lost sessions; orders to replicas";
        let model = Held {
            commits_last,
            planted,
        };
        let expected = planted.map(|bug| match bug {
            Bug::ForgetsEarlyPrepares => Finding::Blocked,
            _ => Finding::Tear,
        });
        check(name, &nodes, faults, expected, model)
    };
    let tears = |name, bug| held(name, true, Some(bug));
    vec![
        held("held", false, None),
        held("held, one commits last", true, None),
        held(
            "held, planted: forgets the early prepares",
            true,
            Some(Bug::ForgetsEarlyPrepares),
        ),
        tears(
            "held, planted: delegates before the votes",
            Bug::DelegatesEarly,
        ),
        tears(
            "held, planted: the delegation times out",
            Bug::DelegationTimesOut,
        ),
        tears(
            "held, planted: responds before the reports",
            Bug::VoteCountsAsReport,
        ),
        tears("held, planted: a replica writes no fence", Bug::NoFence),
        tears(
            "held, planted: a lost session only read",
            Bug::LostMeansReadOnly,
        ),
    ]
}

fn paxos() -> Vec<Check> {
    let paxos = |name, expected, model: Paxos| {
        let nodes = if model.votes {
            format!(
                "{} participants, 1 node that takes over",
                limits::PAXOS_PARTIES
            )
        } else {
            format!("{} proposers", model.ballots)
        };
        let nodes = format!("{} acceptors, {nodes}", limits::PAXOS_ACCEPTORS);
        let faults = "messages late, duplicated, lost; one acceptor stays down";
        check(name, &nodes, faults, expected, model)
    };
    let one_value = |promises_only| Paxos {
        votes: false,
        ballots: 3,
        promises_only,
    };
    let commit = Paxos {
        votes: true,
        ballots: 1,
        promises_only: true,
    };
    vec![
        paxos("paxos", None, one_value(true)),
        paxos(
            "paxos, planted: a promise overwrites the accepted value",
            Some(Finding::Tear),
            one_value(false),
        ),
        paxos("paxos commit", None, commit),
    ]
}

fn redlock() -> Vec<Check> {
    let nodes = format!(
        "{} masters, {} attempts",
        limits::REDLOCK_MASTERS,
        limits::REDLOCK_ATTEMPTS
    );
    let redlock = |name, expected, checks_owner| {
        check(
            name,
            &nodes,
            "keys expire at any moment",
            expected,
            RedLock { checks_owner },
        )
    };
    vec![
        redlock("redlock with tokens", None, true),
        redlock(
            "redlock, planted: counts without its key",
            Some(Finding::Contradiction),
            false,
        ),
    ]
}

fn registration() -> Vec<Check> {
    let nodes = format!("1 coordinator, {} databases", limits::BRANCHES);
    let with = |agents_leave: bool, name, expected, answer| {
        let faults = if !agents_leave {
            "crashes that lose unsynced writes; late local commits"
        } else {
            "crashes that lose unsynced writes; late local commits; agents stay down"
        };
        let model = Registration {
            answer,
            agents_leave,
        };
        check(name, &nodes, faults, expected, model)
    };
    let lacks = |name, expected, safeguard| {
        let without = Some(safeguard);
        with(false, name, Some(expected), Answer::Early { without })
    };
    let guarded = Answer::Early { without: None };
    vec![
        with(true, "registration, durable first", None, Answer::Durable),
        lacks(
            "registration, early, late commits not fenced",
            Finding::Tear,
            Safeguard::Fence,
        ),
        lacks(
            "registration, early, only changed rows recorded",
            Finding::Contradiction,
            Safeguard::AllLocks,
        ),
        lacks(
            "registration, early, decisions forgotten",
            Finding::Tear,
            Safeguard::KeptDecisions,
        ),
        lacks(
            "registration, early, ends before the reports",
            Finding::Contradiction,
            Safeguard::LateEnd,
        ),
        with(false, "registration, early, four safeguards", None, guarded),
        with(
            true,
            "registration, early, four safeguards, a database down",
            Some(Finding::Blocked),
            guarded,
        ),
    ]
}

fn ordinary() -> Vec<Check> {
    let ordinary = |name, expected, model: Ordinary| {
        let faults = "a rollback at any moment";
        check(name, "1 writer, 1 branch", faults, expected, model)
    };
    vec![
        ordinary("ordinary write", None, Ordinary::Correct),
        ordinary(
            "ordinary write, planted: checks before the write",
            Some(Finding::Blocked),
            Ordinary::ChecksFirst,
        ),
        ordinary(
            "ordinary write, planted: ignores undone records",
            Some(Finding::Tear),
            Ordinary::IgnoresUndone,
        ),
    ]
}

fn postponed() -> Vec<Check> {
    let postponed = |name, expected, model: Postponed| {
        let faults = "any statement fails; lost sessions";
        check(name, "1 proxy, 1 database", faults, expected, model)
    };
    vec![
        postponed("postponed commit", None, Postponed::Correct),
        postponed(
            "postponed commit, planted: forgotten once sent",
            Some(Finding::Tear),
            Postponed::ForgetsWhenSent,
        ),
        postponed(
            "postponed commit, planted: the prepare ignores its failure",
            Some(Finding::Tear),
            Postponed::PreparesSeparately,
        ),
    ]
}

fn forecast() -> Vec<Check> {
    let forecast = |name, expected, model: Forecast| {
        let faults = "wrong forecasts; late registrations and withdrawals";
        check(name, "1 coordinator, 2 branches", faults, expected, model)
    };
    vec![
        forecast("forecast", None, Forecast::Correct),
        forecast(
            "forecast, planted: commits without the confirmation",
            Some(Finding::Blocked),
            Forecast::Unconfirmed,
        ),
        forecast(
            "forecast, planted: commits before the grant",
            Some(Finding::Blocked),
            Forecast::Ungranted,
        ),
    ]
}

/// The result of checking one model.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Report {
    /// The protocol and its variant.
    pub model: &'static str,
    /// The nodes that take part.
    pub nodes: String,
    /// The faults that can occur.
    pub faults: String,
    /// The number of distinct states visited.
    pub states: usize,
    /// The number of steps to the deepest state.
    pub depth: usize,
    /// Whether the search finished within the state limit, by visiting all states or by finding
    /// that one participant commits while another aborts.
    pub whole: bool,
    /// The violation that the search must find, or `None` if there must be none.
    pub expected: Option<Finding>,
    /// The violation that the search found, if any.
    pub found: Option<Finding>,
    /// A shortest sequence of steps that leads to the violation.
    pub trace: Vec<String>,
    /// The state at the end of the trace.
    pub end: Option<String>,
    /// Whether the result is as expected.
    pub as_expected: bool,
}

impl Check {
    fn report(&self) -> Report {
        let explored = (self.run)();
        let counterexample = explored.worst;
        let found = counterexample
            .as_ref()
            .map(|counterexample| counterexample.finding);
        let (trace, end) = counterexample
            .map(|counterexample| (counterexample.steps, counterexample.end))
            .unzip();
        Report {
            model: self.name,
            nodes: self.nodes.clone(),
            faults: self.faults.clone(),
            states: explored.states,
            depth: explored.depth,
            whole: explored.whole,
            expected: self.expected,
            found,
            trace: trace.unwrap_or_default(),
            end,
            as_expected: explored.whole && found == self.expected,
        }
    }
}

/// Explores every model, on all cores.
#[must_use]
pub fn explore_all() -> Vec<Report> {
    let checks: Vec<Check> = [
        two_phase(),
        skeen(),
        e3pc(),
        accede(),
        held(),
        paxos(),
        redlock(),
        registration(),
        ordinary(),
        postponed(),
        forecast(),
    ]
    .into_iter()
    .flatten()
    .collect();
    let next = AtomicUsize::new(0);
    let reports = Mutex::new(Vec::new());
    let work = || {
        loop {
            let place = next.fetch_add(1, Relaxed);
            let Some(check) = checks.get(place) else {
                return;
            };
            let report = check.report();
            reports
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push((place, report));
        }
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(work);
        }
    });
    let mut reports = reports.into_inner().unwrap_or_else(PoisonError::into_inner);
    reports.sort_by_key(|(place, _)| *place);
    reports.into_iter().map(|(_, report)| report).collect()
}
