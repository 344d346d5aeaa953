//! Tests leases, fencing tokens and sequences in the application's database.

use std::time::Duration;

use futures_util::future::join_all;

use super::{Fixture, STOCK, TestDatabase, own, run, xa::SOON, xid};
use crate::{Error, limits};

const LONG: Duration = Duration::from_secs(600);

pub(super) async fn one_contender_gets_the_lease_and_tokens_increase<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    for token in 1..=3 {
        let asked = join_all((0..6).map(|_| f.pool.lease("job", LONG))).await;
        let mut got: Vec<_> = asked
            .into_iter()
            .filter_map(|one| one.expect("asked"))
            .collect();
        assert_eq!(
            got.iter().map(|lease| lease.token()).collect::<Vec<_>>(),
            [token]
        );
        got.remove(0).release().await;
    }
}

pub(super) async fn lease_names_are_validated_and_compared_exactly<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    let longest = "x".repeat(limits::MAX_LEASE_NAME_BYTES);
    let mut held = Vec::new();
    for name in [
        "job", "JOB", "job ", "jöb", "o'neil\\", "?$1;--", "😀", "😁", &longest,
    ] {
        let lease = f.pool.lease(name, LONG).await.expect("asked");
        held.push(lease.unwrap_or_else(|| panic!("{name:?} counts as another name")));
        assert_eq!(f.pool.take_numbers(name, 5).await.expect("taken"), 5);
    }
    for (name, term) in [
        ("", LONG),
        ("a\0", LONG),
        (&(longest + "x"), LONG),
        ("job", Duration::ZERO),
    ] {
        let refused = f.pool.lease(name, term).await;
        assert!(
            matches!(refused, Err(Error::Configuration(_))),
            "{refused:?}"
        );
    }
}

pub(super) async fn holder_detects_that_its_lease_was_taken_over<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    let first = f.pool.lease("job", limits::MIN_LEASE_TERM).await;
    let first = first.expect("asked").expect("free");
    let second = loop {
        // Expire the first lease, as if its holder had been paused. Loop, because the holder may
        // renew it in between.
        f.execute("UPDATE accede_lease SET until = NULL").await;
        if let Some(second) = f.pool.lease("job", LONG).await.expect("asked") {
            break second;
        }
    };
    assert_eq!(second.token(), first.token() + 1);
    tokio::time::timeout(SOON, first.lost())
        .await
        .expect("the first holder detects the loss");
    first.release().await;
    let third = f.pool.lease("job", LONG).await.expect("asked");
    assert!(
        third.is_none(),
        "the first has released the lease of the second"
    );
}

pub(super) async fn a_former_holder_is_fenced_even_after_an_undo<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(STOCK).await;
    let before = f.stock().await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begins");
    tx.fence("job", 8).await.expect("the first");
    run(&mut tx, "UPDATE stock SET count = 0")
        .await
        .expect("updates");
    tx.commit().await.expect("commits");
    f.roll_back(xid(1), 1).await.expect("undone");
    for is_global in [false, true] {
        let mut tx = if is_global {
            f.pool.begin_in(xid(2)).await.expect("begins")
        } else {
            f.pool.begin_plain().await.expect("begins")
        };
        run(&mut tx, "UPDATE stock SET count = 7")
            .await
            .expect("updates");
        let refused = tx.fence("job", 7).await.expect_err("too late");
        assert!(matches!(own(&refused), Error::Fenced { highest: 8, .. }));
        tx.commit().await.expect_err("the error was ignored");
    }
    assert_eq!(f.stock().await, before);
    let mut tx = f.pool.begin_plain().await.expect("begins");
    tx.fence("job", 8).await.expect("the same holder");
    tx.fence("another job", 1).await.expect("another lock");
    tx.commit().await.expect("commits");
}

pub(super) async fn concurrent_sequence_reservations_do_not_overlap<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    let taken = join_all((0..8).map(|_| f.pool.take_numbers("invoice", 10))).await;
    let mut ends: Vec<u64> = taken.into_iter().map(|last| last.expect("taken")).collect();
    ends.sort_unstable();
    assert_eq!(ends, [10, 20, 30, 40, 50, 60, 70, 80]);
}
