//! Tests the phase-two ordering for Seata and DTM clients.

use alloc::{boxed::Box, vec};

use super::{keyed::called, *};

impl World {
    pub(super) fn owned(&mut self, register: RegisterBranch) -> Reply {
        let application = "orders".into();
        self.apply(Command::RegisterOwned(Box::new(RegisterOwned {
            register,
            application,
        })))
    }

    /// Decides the transaction and finishes all its orders. Returns the branches that were ordered
    /// concurrently, round by round.
    fn rounds(&mut self, xid: Xid, decision: Decision) -> Vec<Vec<u32>> {
        match decision {
            Decision::Commit => self.commit(xid),
            Decision::RollBack => self.roll_back(xid),
        };
        let mut rounds = Vec::new();
        while !self.status(xid).has_ended() {
            let out: Vec<u32> = orders(&self.state.resume()).iter().map(|o| o.1).collect();
            assert!(!out.is_empty(), "nothing is ordered after {rounds:?}");
            for id in &out {
                self.finish(xid, BranchId(*id), Outcome::Finished);
            }
            rounds.push(out);
        }
        rounds
    }

    /// Begins a transaction with TCC, AT, XA and saga branches of a Seata application, followed by
    /// a TCC branch of an ordinary agent.
    fn begin_with_all_modes(&mut self) -> Xid {
        let xid = self.begin();
        for (mode, resource) in [
            (Mode::Tcc, "freeze"),
            (Mode::At, "a"),
            (Mode::Xa, "b"),
            (Mode::Saga, "ship"),
        ] {
            let register = RegisterBranch {
                mode,
                ..self.registration(xid, resource, &[])
            };
            assert!(registered(&self.owned(register)));
        }
        let plain = self.action(xid, Mode::Tcc, "freeze");
        self.apply(Command::RegisterBranch(plain));
        for id in 1..=5 {
            self.done(xid, BranchId(id));
        }
        xid
    }
}

#[test]
fn seata_branches_finish_in_sequence_across_modes() {
    let mut w = World::new();
    let xid = w.begin_with_all_modes();
    assert_eq!(
        w.rounds(xid, Decision::Commit),
        [vec![1, 2, 5], vec![3], vec![4]]
    );
    let xid = w.begin_with_all_modes();
    assert_eq!(
        w.rounds(xid, Decision::RollBack),
        [vec![3, 4, 5], vec![2], vec![1]]
    );
}

#[test]
fn raising_the_format_level_to_9_starts_xa_rollbacks_that_waited_for_other_branches() {
    let mut w = World::at_level_5();
    w.apply(Command::RaiseLevel(8));
    let xid = w.begin_with_all_modes();
    w.roll_back(xid);
    let ordered = |w: &World| Vec::from_iter(orders(&w.state.resume()).iter().map(|o| o.1));
    assert_eq!(ordered(&w), [4, 5]);
    w.apply(Command::RaiseLevel(9));
    assert_eq!(ordered(&w), [3, 4, 5]);
}

#[test]
fn stuck_branch_holds_back_later_branches_until_it_is_repaired() {
    let mut w = World::new();
    let xid = w.begin_with_all_modes();
    w.commit(xid);
    w.finish(xid, BranchId(1), Outcome::Stuck(Problem::default()));
    w.finish(xid, BranchId(2), Outcome::Finished);
    assert_eq!(w.orders(), []);
    w.apply(Command::Repair(Repair {
        xid,
        branch: None,
        verb: RepairVerb::Skip,
        by: "ann".into(),
        reason: "done by hand".into(),
    }));
    assert_eq!(w.orders(), [(xid, 3, Action::Commit, 1)]);
}

#[test]
fn branch_keeps_its_seata_application_while_it_waits_for_the_begin_and_for_locks() {
    let mut w = World::new();
    let holder = w.begin();
    w.branch(holder, "a", &["1"]);
    let xid = w.next_xid();
    let register = w.registration(xid, "a", &["1"]);
    w.owned(register);
    w.begin_reply(xid, 60_000, None);
    w.commit(holder);
    assert_eq!(
        w.branch_of(xid, BranchId(1)).application(),
        Some(&"orders".into())
    );
}

#[test]
fn callback_branches_finish_one_at_a_time_from_format_level_6() {
    for (mode, in_turn) in [(Mode::Tcc, [[3], [2], [1]]), (Mode::Xa, [[1], [2], [3]])] {
        for decision in [Decision::Commit, Decision::RollBack] {
            let rounds = |mut w: World| {
                w.begin_keyed("k", |begin| {
                    begin.branches = vec![
                        CalledBranch {
                            mode,
                            ..called("a")
                        };
                        3
                    ];
                    (begin.keyed.in_turn, begin.plan) = (false, None);
                });
                let xid = w.state.transaction_by_key("k").expect("begun").xid();
                w.rounds(xid, decision)
            };
            assert_eq!(rounds(World::new()), in_turn);
            assert_eq!(rounds(World::at_level_5()), [[1, 2, 3]]);
        }
    }
}
