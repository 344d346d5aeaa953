//! Tests the recorded event times of transactions, and listing transactions by status.

use super::*;

/// Runs a traced transaction that waits for a row, fails once in phase two, and ends. Its events
/// are 10 ms apart.
pub(super) fn run_traced_transaction(w: &mut World) -> Xid {
    let (holder, xid, branch) = (w.begin(), w.begin(), BranchId(1));
    let parent = TraceParent {
        trace: [7; 16],
        span: 9,
    };
    w.apply(Command::Trace(Trace { xid, parent }));
    w.branch(holder, "a", &["timed"]);
    w.pass(10);
    w.queue(xid, "a", &["timed"]);
    w.pass(10);
    w.commit(holder);
    w.pass(10);
    w.done(xid, branch);
    w.pass(10);
    w.commit(xid);
    for outcome in [Outcome::Failed(problem("busy")), Outcome::Finished] {
        w.pass(10);
        w.finish(xid, branch, outcome);
    }
    xid
}

#[test]
fn timeline_records_the_time_of_every_event() {
    let mut w = World::new();
    let xid = run_traced_transaction(&mut w);
    let transaction = w.state.transaction(xid).unwrap();
    let times = transaction.branches()[0].times();
    let failed = times.failed.as_ref().unwrap();
    let all = [
        times.queued,
        times.joined,
        times.done,
        transaction.decided(),
        Some(failed.at[0]),
        times.over,
    ];
    assert_eq!(all.map(|time| time.unwrap().ms()), [10, 20, 30, 40, 50, 60]);
    assert_eq!((&*failed.reason, times.ordered), ("busy", None));
    assert_eq!(transaction.trace().unwrap().span, 9);
}

#[test]
fn listing_by_several_statuses_is_sorted_in_both_directions() {
    let mut w = World::new();
    let [a, b, c, d] = [(); 4].map(|()| w.begin());
    w.commit(b);
    w.roll_back(c);
    let list = |walk| -> Vec<Xid> {
        let statuses = [Status::Committed, Status::Active, Status::Active];
        w.state
            .transactions_in(&statuses, walk)
            .map(Transaction::xid)
            .collect()
    };
    assert_eq!(list(Walk::Up(None)), [a, b, d]);
    assert_eq!(list(Walk::Up(Some(a))), [b, d]);
    assert_eq!(list(Walk::Down(Some(d))), [b, a]);
}
