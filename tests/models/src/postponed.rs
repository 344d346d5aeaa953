//! Models the local commits of a held session, which the proxy answers before the server runs them.
//!
//! Each local transaction writes one row under a savepoint. The statements of its commit go ahead
//! of whatever the session runs next. Any statement may fail, as when the catalog was outdated, and
//! the server then skips the rest of the batch. The rest of the global commit is in `held`.

use crate::{
    explorer::{Model, Next},
    limits::LOCAL_TRANSACTIONS,
    rules::{Outcome, Party},
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Postponed {
    Correct,
    /// The proxy forgets the commit on sending it, and blames its error on the next transaction.
    ForgetsWhenSent,
    /// The prepare is a query of its own, and only its response decides the vote.
    PreparesSeparately,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Sql {
    Savepoint,
    Write,
    /// Checks the constraints and releases the savepoint.
    Commit,
    /// Rolls back to the savepoint and releases it.
    RollBack,
    Prepare,
}

/// Sets of rows have one bit for each local transaction.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    begun: u8,
    is_open: bool,
    /// The rows whose commit the client has been told of.
    acknowledged: u8,
    is_postponed: bool,
    /// The statements on their way to the server.
    sent: Vec<Sql>,
    rows: u8,
    savepoint: Option<u8>,
    /// The server's transaction is aborted until a rollback to the savepoint.
    has_failed: bool,
    decision: Option<Outcome>,
}

impl State {
    fn run(&mut self) {
        match self.sent.remove(0) {
            Sql::Savepoint => self.savepoint = Some(self.rows),
            Sql::Write => self.rows |= 1 << (self.begun - 1),
            Sql::Commit => {
                self.savepoint = None;
                self.is_postponed = false;
            }
            Sql::RollBack => match self.savepoint.take() {
                Some(rows) => {
                    self.rows = rows;
                    self.has_failed = false;
                }
                None => self.decision = Some(Outcome::Aborted),
            },
            Sql::Prepare => {
                // PostgreSQL rolls back an aborted transaction here, and reports no error.
                if self.has_failed {
                    self.rows = 0;
                }
                self.decision = Some(Outcome::Committed);
            }
        }
    }
}

impl Postponed {
    fn send(self, state: &mut State, statements: &[Sql]) {
        state.sent.extend(state.is_postponed.then_some(Sql::Commit));
        state.sent.extend(statements);
        state.is_postponed &= self != Self::ForgetsWhenSent;
    }

    fn fail(self, state: &mut State) {
        state.has_failed = true;
        match std::mem::take(&mut state.sent)[..] {
            [_, Sql::Prepare] if self == Self::PreparesSeparately => state.sent.push(Sql::Prepare),
            [.., Sql::Prepare | Sql::RollBack] => state.decision = Some(Outcome::Aborted),
            // A rollback to the savepoint would undo a commit that its client has been told of.
            _ if state.is_postponed => state.decision = Some(Outcome::Aborted),
            _ => {
                state.is_open = false;
                state.sent.push(Sql::RollBack);
            }
        }
    }
}

impl Model for Postponed {
    type State = State;
    type Step = &'static str;

    fn start(&self) -> State {
        State::default()
    }

    fn steps(&self, state: &State, next: &mut Next<Self>) {
        if state.decision.is_some() {
            return;
        }
        next.add(state, "the session is lost", |s| {
            s.decision = Some(Outcome::Aborted)
        });
        if !state.sent.is_empty() {
            next.add(state, "the server runs the next statement", State::run);
            next.add(state, "the next statement fails", |s| self.fail(s));
        } else if state.is_open {
            next.add(state, "the proxy answers the client's COMMIT", |s| {
                s.is_open = false;
                s.acknowledged |= 1 << (s.begun - 1);
                s.is_postponed = true;
            });
            next.add(state, "the client rolls back", |s| {
                s.is_open = false;
                s.sent.push(Sql::RollBack);
            });
        } else {
            if state.begun < LOCAL_TRANSACTIONS {
                next.add(state, "a client begins and writes", |s| {
                    s.begun += 1;
                    s.is_open = true;
                    self.send(s, &[Sql::Savepoint, Sql::Write]);
                });
            }
            next.add(state, "the proxy gets Prepare", |s| {
                self.send(s, &[Sql::Prepare])
            });
        }
    }

    /// A global commit must keep exactly the rows whose local commits were acknowledged.
    fn parties(&self, state: &State) -> Vec<Party> {
        let rows = state.decision.map(|decision| {
            if state.rows == state.acknowledged {
                decision
            } else {
                Outcome::Aborted
            }
        });
        let party = |decided| Party {
            decided,
            voted_yes: true,
        };
        vec![party(state.decision), party(rows)]
    }

    fn has_ended(&self, state: &State) -> bool {
        state.decision.is_some()
    }

    fn is_fair_step(&self, _: &State, step: &'static str) -> bool {
        !matches!(step, "the session is lost" | "the next statement fails")
    }

    fn describe(&self, state: &State) -> String {
        let State {
            decision,
            acknowledged,
            rows,
            ..
        } = state;
        format!("decided: {decision:?}; acknowledged: {acknowledged:03b}; kept: {rows:03b}")
    }
}
