//! What the documentation of `Tables` promises, on every kind of server.

use accede_log::rows::limits::ENTRY_BYTES;
use accede_log::rows::{Append, Digest, InstanceRow, Kind, Link, Row, StoredSnapshot};
use bytes::Bytes;
use futures_util::future::join_all;

use crate::fixture::{Db, append, assert_outage, indexes, link, on, row, snapshot};

on!([postgres, pgbouncer, mariadb] {
    create_inserts_both_rows_once,
    concurrent_creators_all_succeed_and_one_wins,
    append_needs_its_predecessor_and_a_free_key,
    concurrent_appends_have_one_winner,
    append_on_same_server_needs_a_predecessor_from_this_server,
    append_during_a_trim_inserts_nothing,
    append_fails_while_the_table_has_no_primary_key,
    statements_behind_a_lock_time_out_on_the_server,
    reads_omit_the_header_and_the_known_body,
    deleted_row_is_a_gap,
    row_with_the_largest_entry_is_read_back,
    snapshot_parts_need_their_row_and_are_never_replaced,
    snapshot_is_removed_only_if_the_kept_one_has_its_head,
    trim_needs_the_snapshot_and_leaves_no_gap,
    instance_row_is_replaced_and_removed_unless_it_has_beaten,
});

/// Runs the statements that a server's defaults could change, each on an empty database.
pub(crate) async fn run_basics(db: &Db) {
    let reset = "DROP TABLE accede_log, accede_log_snapshot, accede_log_instance";
    create_inserts_both_rows_once(db).await;
    db.run(reset).await;
    append_needs_its_predecessor_and_a_free_key(db).await;
    db.run(reset).await;
    reads_omit_the_header_and_the_known_body(db).await;
    db.run(reset).await;
    snapshot_is_removed_only_if_the_kept_one_has_its_head(db).await;
    db.run(reset).await;
    trim_needs_the_snapshot_and_leaves_no_gap(db).await;
    db.run(reset).await;
    instance_row_is_replaced_and_removed_unless_it_has_beaten(db).await;
    db.run(reset).await;
    concurrent_appends_have_one_winner(db).await;
    db.run(reset).await;
    row_with_the_largest_entry_is_read_back(db).await;
    db.run(reset).await;
}

fn without_body(idx: u64) -> Row {
    Row {
        body: Bytes::new(),
        ..row(idx)
    }
}

async fn create_inserts_both_rows_once(db: &Db) {
    let mut tables = db.connect().await;
    assert_eq!(tables.header().await, Ok(None));
    tables.create(b"one", &row(0)).await.unwrap();
    tables.create(b"two", &row(7)).await.unwrap();
    tables.check().await.unwrap();
    let mut other = db.connect().await;
    assert_eq!(other.header().await, Ok(Some("one".into())));
    assert_eq!(indexes(&mut *other).await, [0]);
}

async fn concurrent_creators_all_succeed_and_one_wins(db: &Db) {
    let all = join_all((0..6).map(|_| db.connect())).await;
    let creators = all.into_iter().zip(0..).map(async |(mut tables, n)| {
        tables.create(&[n], &row(n.into())).await.unwrap();
    });
    join_all(creators).await;
    let mut tables = db.connect().await;
    let winner = tables.header().await.unwrap().unwrap()[0];
    assert_eq!(indexes(&mut *tables).await, [u64::from(winner)]);
}

async fn append_needs_its_predecessor_and_a_free_key(db: &Db) {
    let mut tables = db.log(1).await;
    let forged = Link {
        chain: Digest(1),
        ..link(1)
    };
    for how in [Append::OnAnyServer, Append::OnSameServer, Append::Refill] {
        assert_eq!(tables.append(link(0), &row(1), how).await, Ok(false));
        assert_eq!(tables.append(link(2), &row(3), how).await, Ok(false));
        assert_eq!(tables.append(forged, &row(2), how).await, Ok(false));
    }
    assert_eq!(append(&mut *tables, 2).await, Ok(true));
    assert_eq!(indexes(&mut *db.connect().await).await, [0, 1, 2]);
}

async fn concurrent_appends_have_one_winner(db: &Db) {
    db.log(0).await;
    let mut all = join_all((0..4).map(|_| db.connect())).await;
    for idx in 1..=20 {
        let results = join_all(all.iter_mut().map(|tables| append(&mut **tables, idx))).await;
        let winners = results.into_iter().map(Result::unwrap).filter(|won| *won);
        assert_eq!(winners.count(), 1);
    }
}

async fn append_on_same_server_needs_a_predecessor_from_this_server(db: &Db) {
    let mut tables = db.log(0).await;
    db.run("UPDATE accede_log SET server = 'other'").await;
    assert_eq!(append(&mut *tables, 1).await, Ok(false));
    assert_eq!(
        tables.append(link(0), &row(1), Append::Refill).await,
        Ok(true)
    );
    assert_eq!(append(&mut *tables, 2).await, Ok(false));
    assert_eq!(
        tables.append(link(1), &row(2), Append::OnAnyServer).await,
        Ok(true)
    );
    assert_eq!(append(&mut *tables, 3).await, Ok(true));
    assert_eq!(
        db.run("SELECT idx FROM accede_log WHERE server IS NULL")
            .await,
        ["1"]
    );
}

/// A leader whose last row is 1 is deposed by row 2, and both are trimmed while its statement runs.
/// Without the lock on row 1, that statement would insert another row 2.
async fn append_during_a_trim_inserts_nothing(db: &Db) {
    let mut tables = db.log(1).await;
    let mut trim = db.admin().await;
    trim.run(
        "BEGIN; \
         INSERT INTO accede_log SELECT idx + 2, span, kind, chain, server, body FROM accede_log \
           WHERE idx >= 0; \
         DELETE FROM accede_log WHERE idx >= 0 AND idx <= 2",
    )
    .await;
    let mut late = tokio::spawn(async move {
        // On a busy machine, the lock timeout may come first.
        loop {
            match append(&mut *tables, 2).await {
                Err(error) if error.what.contains("holds a lock") => {}
                other => break other,
            }
        }
    });
    let waiting = if db.is_postgres() {
        "pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
    } else {
        "information_schema.processlist WHERE db = database() AND info LIKE 'INSERT%' AND time >= 1"
    };
    let query = format!("SELECT count(*) FROM {waiting}");
    tokio::select! {
        () = db.until_number(&query, 1) => {}
        early = &mut late => panic!("the append did not wait for the trim: {early:?}"),
    }
    trim.run("COMMIT").await;
    assert_eq!(late.await.unwrap(), Ok(false));
    assert_eq!(indexes(&mut *db.connect().await).await, [3]);
}

async fn append_fails_while_the_table_has_no_primary_key(db: &Db) {
    let mut tables = db.log(1).await;
    db.run(if db.is_postgres() {
        "ALTER TABLE accede_log DROP CONSTRAINT accede_log_pkey"
    } else {
        "ALTER TABLE accede_log DROP PRIMARY KEY"
    })
    .await;
    assert_outage(append(&mut *tables, 1).await, "no primary key");
    assert_outage(append(&mut *tables, 2).await, "no primary key");
}

async fn statements_behind_a_lock_time_out_on_the_server(db: &Db) {
    let (mut writer, mut reader) = (db.log(0).await, db.connect().await);
    let mut holder = db.admin().await;
    holder
        .run(if db.is_postgres() {
            "BEGIN; LOCK TABLE accede_log"
        } else {
            "LOCK TABLES accede_log WRITE"
        })
        .await;
    let (written, read) = tokio::join!(append(&mut *writer, 1), reader.last());
    assert_outage(written, "holds a lock");
    assert_outage(read, "holds a lock");
}

async fn reads_omit_the_header_and_the_known_body(db: &Db) {
    let mut tables = db.log(2).await;
    let wide = Row {
        span: 1 << 40,
        kind: Kind(i16::MAX),
        chain: Digest(u128::MAX),
        ..row(3)
    };
    let far = without_body(3 + (1 << 40));
    for (after, row) in [(link(2), &wide), (wide.link(), &far)] {
        assert_eq!(
            tables.append(after, row, Append::OnSameServer).await,
            Ok(true)
        );
    }
    assert_eq!(tables.read(0, 2).await.unwrap(), [without_body(0), row(1)]);
    assert_eq!(
        tables.read(2, 9).await.unwrap(),
        [without_body(2), wide, far.clone()]
    );
    assert_eq!(tables.read(far.idx + 1, 9).await.unwrap(), []);
    assert_eq!(tables.last().await, Ok(Some(far)));
    db.run("DELETE FROM accede_log WHERE idx = 0 OR idx > 1")
        .await;
    assert_eq!(tables.read(0, 9).await.unwrap(), [row(1)]);
    assert_eq!(tables.last().await, Ok(Some(without_body(1))));
    db.run("DELETE FROM accede_log WHERE idx = 1").await;
    assert_eq!(tables.last().await, Ok(None));
}

async fn deleted_row_is_a_gap(db: &Db) {
    let mut tables = db.log(3).await;
    assert_eq!(tables.has_gap(0).await, Ok(false));
    db.run("DELETE FROM accede_log WHERE idx = 1").await;
    for (from, expected) in [(0, true), (1, true), (2, false), (9, false)] {
        assert_eq!(tables.has_gap(from).await, Ok(expected), "{from}");
    }
}

async fn row_with_the_largest_entry_is_read_back(db: &Db) {
    let mut tables = db.log(0).await;
    let bytes: Vec<u8> = (0..=u8::MAX).collect();
    // The entry, and room for its encoding.
    let body = bytes.repeat(ENTRY_BYTES / bytes.len() + 1).into();
    let large = Row { body, ..row(1) };
    assert_eq!(
        tables.append(link(0), &large, Append::OnSameServer).await,
        Ok(true)
    );
    assert!(tables.read(0, 2).await.unwrap()[1] == large);
}

async fn snapshot_parts_need_their_row_and_are_never_replaced(db: &Db) {
    let mut tables = db.log(2).await;
    let whole = snapshot(&mut *tables, 1, &[1, 2, 0]).await;
    let begun = snapshot(&mut *tables, 2, &[1]).await;
    snapshot(&mut *tables, 3, &[0]).await;
    let forged = Link {
        chain: Digest(1),
        ..link(2)
    };
    tables
        .put_part(forged, begun.digest, 0, b"x")
        .await
        .unwrap();
    tables
        .put_part(link(1), whole.digest, 2, b"x")
        .await
        .unwrap();
    assert_eq!(tables.part(whole, 2).await, Ok(Some(vec![2, 0xff].into())));
    assert_eq!(tables.part(begun, 0).await, Ok(None));
    let mut all = tables.snapshots().await.unwrap();
    all.sort_by_key(|one| one.id);
    let stored = |id, parts, head| StoredSnapshot { id, parts, head };
    assert_eq!(
        all,
        [
            stored(whole, 3, Some(vec![0, 0xff].into())),
            stored(begun, 1, None)
        ]
    );
}

async fn snapshot_is_removed_only_if_the_kept_one_has_its_head(db: &Db) {
    let mut tables = db.log(2).await;
    let old = snapshot(&mut *tables, 1, &[1, 0]).await;
    let new = snapshot(&mut *tables, 2, &[1]).await;
    tables.remove_snapshot(old, Some(new)).await.unwrap();
    assert_eq!(tables.snapshots().await.unwrap().len(), 2);
    snapshot(&mut *tables, 2, &[0]).await;
    tables.remove_snapshot(old, Some(new)).await.unwrap();
    let left = tables.snapshots().await.unwrap();
    assert_eq!((left.len(), left[0].id, left[0].parts), (1, new, 2));
    tables.remove_snapshot(new, None).await.unwrap();
    assert_eq!(tables.snapshots().await.unwrap(), []);
}

async fn trim_needs_the_snapshot_and_leaves_no_gap(db: &Db) {
    let mut tables = db.log(6).await;
    assert_eq!(tables.batch_end(None, 5, 2).await, Ok(Some(1)));
    assert_eq!(tables.batch_end(Some(1), 5, 2).await, Ok(Some(3)));
    assert_eq!(tables.batch_end(Some(3), 5, 2).await, Ok(Some(4)));
    assert_eq!(tables.batch_end(Some(4), 5, 2).await, Ok(None));
    assert_eq!(tables.batch_end(None, 0, 2).await, Ok(None));
    let all = i32::MAX as usize;
    assert_eq!(tables.batch_end(None, 5, all).await, Ok(Some(4)));
    let kept = snapshot(&mut *tables, 5, &[1]).await;
    assert_eq!(tables.trim(None, 1, kept).await, Ok(false));
    snapshot(&mut *tables, 5, &[0]).await;
    assert_eq!(tables.trim(Some(1), 3, kept).await, Ok(false));
    assert_eq!(tables.trim(None, 1, kept).await, Ok(true));
    assert_eq!(tables.trim(None, 1, kept).await, Ok(false));
    assert_eq!(tables.trim(Some(1), 3, kept).await, Ok(true));
    assert_eq!(indexes(&mut *tables).await, [4, 5, 6]);
    // A late creator must not bring back row 0.
    tables.create(b"late", &row(0)).await.unwrap();
    assert_eq!(tables.header().await, Ok(Some("header".into())));
    assert_eq!(indexes(&mut *tables).await, [4, 5, 6]);
}

async fn instance_row_is_replaced_and_removed_unless_it_has_beaten(db: &Db) {
    let mut tables = db.log(0).await;
    let instance = |id, beat| InstanceRow {
        id,
        beat,
        status: row(beat).body,
    };
    let (one, two) = (instance(1, 5), instance((1 << 62) - 1, 1));
    for row in [&instance(1, 4), &one, &one, &two] {
        tables.put_instance(row).await.unwrap();
    }
    tables.remove_instance(1, 4).await.unwrap();
    assert_eq!(tables.instances().await.unwrap(), [one, two.clone()]);
    tables.remove_instance(1, 5).await.unwrap();
    assert_eq!(db.connect().await.instances().await.unwrap(), [two]);
}
