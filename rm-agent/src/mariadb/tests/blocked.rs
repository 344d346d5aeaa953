//! Tests what an undo reports about its waits, with and without the privileges to see them.

use super::{Fixture, server};
use crate::engine::tests::undo_waits::{Case, PARENT, ROW, TABLES};

#[tokio::test]
async fn undo_names_the_lock_and_the_session_that_block_it() {
    // On the shared server, other tests could keep `INNODB_TRX` from ever being refreshed.
    let own = server::start_with(
        "--performance-schema=ON --performance-schema-instrument=wait/lock/metadata/%=ON",
    );
    let url = server::database_on(&own.base_url).await;
    let f = Fixture::at(url, TABLES, |builder| builder).await;
    let table = Case {
        holding: "LOCK TABLES stock WRITE",
        expected: "a table metadata lock on stock, behind session {} (",
        ..ROW
    };
    for (number, case) in (1..).zip([ROW, PARENT, table]) {
        case.assert_reported(&f, &f.pool, number, number == 1).await;
    }
}

#[tokio::test]
async fn undo_names_the_table_and_the_privilege_if_the_session_that_blocks_it_is_hidden() {
    let f = Fixture::new(TABLES).await;
    let (_, user) = f.url.rsplit_once('/').expect("a database");
    f.execute(&format!(
        "CREATE USER {user}@'%'; GRANT ALL ON {user}.* TO {user}@'%'"
    ))
    .await;
    let pool = f.another(&f.url.replace("root@", &format!("{user}@")), |builder| {
        builder
    });
    let hidden = Case {
        expected: "rows of stock, behind a session that the agent could name with the PROCESS",
        ..ROW
    };
    hidden.assert_reported(&f, &pool, 1, false).await;
}
