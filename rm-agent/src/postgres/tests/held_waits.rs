//! Tests what a role without privileges finds out about who blocks whom.

use std::collections::HashMap;

use accede_proto::{Xid, v1::DatabaseSession};
use accede_test_servers::until;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};

use super::{Fixture, unprivileged, xid};
use crate::{
    engine::{phase_two::finish::BranchKey, xa::name},
    postgres::proxied::waits::{MARK, snapshot},
};

const SETUP: &str = "CREATE TABLE item (id int PRIMARY KEY, n int);
                     INSERT INTO item SELECT id, 0 FROM generate_series(1, 3) id";

fn update(id: u32) -> String {
    format!("UPDATE item SET n = n + 1 WHERE id = {id}")
}

/// Begins a transaction under an application name, marked if it has an XID, and runs `sql` in it.
async fn begin(f: &Fixture, name: &str, xid: Option<Xid>, sql: &str) -> PgConnection {
    let mut connection = PgConnection::connect(&f.url).await.expect("a connection");
    let mark = xid.map(|xid| MARK.replace("$1", &xid.as_u64().to_string()));
    let mark = mark.unwrap_or_default();
    let sql = format!("SET application_name = '{name}'; BEGIN; {mark}; {sql}");
    let ran = sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut connection);
    ran.await.expect("the statements succeed");
    connection
}

/// Runs `sql`, which is expected to wait, in the background.
fn wait(mut connection: PgConnection, sql: impl Into<String>) {
    let sql = AssertSqlSafe(sql.into());
    tokio::spawn(async move { sqlx::raw_sql(sql).execute(&mut connection).await });
}

/// Waits until the snapshot has exactly these waits, as "waiter > blocker: lock". A session is shown
/// by its XID or else by its application name.
async fn sees(f: &Fixture, expected: &[String]) -> Vec<DatabaseSession> {
    let name = |one: &DatabaseSession| {
        Xid::from_u64(one.xid).map_or(one.application.clone(), |xid| xid.to_string())
    };
    let mut expected = expected.to_vec();
    expected.sort();
    let seen = until(async || {
        let all = snapshot::take(&f.pool, &HashMap::new()).await?;
        let mut waits = Vec::new();
        for waiter in &all {
            for blocker in all.iter().filter(|one| waiter.blocked_by.contains(&one.id)) {
                waits.push(format!(
                    "{} > {}: {}",
                    name(waiter),
                    name(blocker),
                    waiter.lock
                ));
            }
        }
        waits.sort();
        if waits == expected {
            Ok(all)
        } else {
            Err(std::io::Error::other(format!("{waits:?}")).into())
        }
    });
    seen.await.expect("the expected waits")
}

#[tokio::test]
async fn waits_lead_through_plain_sessions_of_other_roles_and_past_a_rows_queue() {
    let (f, admin, _) = unprivileged(SETUP, |pool| pool).await;
    // Both halves of this XID have their highest possible bit set.
    let (first, second) = (Xid::from_u64(u64::MAX >> 1).expect("not zero"), xid(2));
    let _holder = begin(&f, "", Some(first), &update(1)).await;
    let _unrelated = begin(&f, "unrelated", None, &update(3)).await;
    wait(begin(&f, "ignored", None, "").await, update(3));
    sees(&f, &[]).await;

    wait(begin(&admin, "cron", None, &update(2)).await, update(1));
    let mut expected = vec![format!("cron > {first}: a row of item")];
    let all = sees(&f, &expected).await;
    let cron = all
        .iter()
        .find(|one| one.xid == 0)
        .expect("a plain session");
    assert!(cron.pid != 0 && !cron.role.is_empty(), "{cron:?}");

    wait(begin(&f, "", Some(second), "").await, update(2));
    wait(begin(&f, "web", None, "").await, update(1));
    expected.push(format!("{second} > cron: a row of item"));
    expected.push(format!("web > {first}: a row of item"));
    let all = sees(&f, &expected).await;
    let web = all
        .iter()
        .find(|one| one.application == "web")
        .expect("seen");
    assert!(web.address.starts_with("127.0.0.1:"), "{web:?}");
    assert_eq!(web.state, "active");
}

#[tokio::test]
async fn reader_behind_a_waiting_migration_is_blocked_by_it() {
    let (f, admin, _) = unprivileged(SETUP, |pool| pool).await;
    let _reader = begin(&f, "", Some(xid(1)), "SELECT FROM item").await;
    wait(
        begin(&admin, "migrate", None, "").await,
        "ALTER TABLE item ADD x int",
    );
    let mut expected = vec![format!("migrate > {}: the table item", xid(1))];
    sees(&f, &expected).await;
    wait(begin(&f, "", Some(xid(2)), "").await, "SELECT FROM item");
    expected.push(format!("{} > migrate: the table item", xid(2)));
    sees(&f, &expected).await;
}

#[tokio::test]
async fn prepared_blockers_are_told_apart_by_their_mark_or_their_name() {
    let (f, admin, role) = unprivileged(SETUP, |pool| pool).await;
    admin
        .execute("UPDATE accede_meta SET cluster_id = gen_random_uuid()")
        .await;
    let prefix = f.pool.xa_known().prefix(&f.pool).await.expect("a cluster");
    let key = BranchKey {
        xid: xid(2),
        branch: 1,
    };
    let foreign = format!("foreign_{role}");
    let prepared = [
        (Some(xid(1)), format!("marked_{role}"), xid(1).to_string()),
        (None, name::of_branch(prefix, key), xid(2).to_string()),
        (None, foreign.clone(), foreign),
    ];
    let mut expected = Vec::new();
    for (id, (marked, name, shown)) in (1..).zip(&prepared) {
        let sql = format!("{}; PREPARE TRANSACTION '{name}'", update(id));
        begin(&f, "", *marked, &sql).await;
        let waiter = xid(10 + u64::from(id));
        wait(begin(&f, "", Some(waiter), "").await, update(id));
        expected.push(format!("{waiter} > {shown}: a row of item"));
    }
    sees(&f, &expected).await;
    for (_, name, _) in prepared {
        admin.execute(&format!("ROLLBACK PREPARED '{name}'")).await;
    }
}
