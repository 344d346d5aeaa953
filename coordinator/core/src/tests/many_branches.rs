//! Tests transactions with thousands of branches, and stopping phase two.

use alloc::{boxed::Box, vec};

use super::{keyed::called, *};

/// Builds the registration of branch `n`. Branches alternate between two databases, and each locks
/// its own row and one shared row.
fn register(w: &mut World, xid: Xid, n: u32, is_owned: bool) -> Command {
    let resource = ["a", "b"][n as usize % 2];
    let mut register = w.registration(xid, resource, &[&alloc::format!("row {n}")]);
    register.locks.push(RowLock {
        key: b"shared"[..].into(),
        mode: LockMode::Shared,
    });
    if is_owned {
        Command::RegisterOwned(Box::new(RegisterOwned {
            register,
            application: "orders".into(),
        }))
    } else {
        Command::RegisterBranch(register)
    }
}

#[test]
fn thousands_of_branches_are_undone_newest_first() {
    const MOST: u32 = 5_000;
    for is_owned in [false, true] {
        let mut w = World::new();
        w.apply(Command::LimitBranches(MOST));
        let (xid, mut last) = (w.begin(), None);
        for n in 1..=MOST {
            let command = last.insert(register(&mut w, xid, n, is_owned)).clone();
            assert!(registered(&w.apply_unchecked(command)));
        }
        let repeat = w.apply(last.expect("there are some"));
        assert!(matches!(repeat, Reply::Registered { branch, .. } if branch.0 == MOST));
        let (one_more, limit) = (register(&mut w, xid, 0, is_owned), MOST.into());
        let refused = Reply::Refused(Rejection::TooManyBranches { limit });
        assert_eq!(w.apply(one_more), refused);

        w.roll_back(xid);
        let mut out: Vec<u32> = orders(&w.effects).iter().map(|order| order.1).collect();
        for expected in (1..=MOST).rev() {
            let at_once = if is_owned { 1 } else { expected.min(2) };
            assert_eq!((out.len(), out.remove(0)), (at_once as usize, expected));
            w.apply_unchecked(Command::FinishBranch(FinishBranch {
                xid,
                branch: BranchId(expected),
                attempt: Attempt(1),
                epoch: w.state.epoch(),
                outcome: Outcome::Finished,
            }));
            out.extend(orders(&w.effects).iter().map(|order| order.1));
        }
        assert_eq!(w.status(xid), Status::RolledBack);
        assert_eq!(w.state.counts().row_locks, 0);
    }
}

#[test]
fn stopping_phase_two_sends_no_order_to_the_remaining_branches() {
    for decision in [Decision::Commit, Decision::RollBack] {
        let mut w = World::new();
        w.begin_keyed("k", |begin| {
            (begin.branches, begin.plan) = (vec![called("a"); 3], None);
        });
        let xid = w.state.transaction_by_key("k").expect("known").xid();
        let stop = Command::StopKeyed(StopKeyed {
            xid,
            by: "ann".into(),
            reason: "fixed manually".into(),
        });
        assert!(matches!(w.apply(stop.clone()), Reply::Refused(_)));
        match decision {
            Decision::Commit => w.commit(xid),
            Decision::RollBack => w.roll_back(xid),
        };
        assert_eq!(w.apply(stop), Reply::Ok);
        assert_eq!(orders(&w.effects), []);
        let transaction = w.state.transaction(xid).expect("known");
        assert!(transaction.status().has_ended());
        assert_eq!(transaction.repairs().len(), 3);
    }
}
