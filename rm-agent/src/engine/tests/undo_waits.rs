//! Tests that an undo reports the lock that it waits for, and the session that holds it.

use sqlx::{Connection, Database};
use tokio::{sync::watch, time::timeout};

use super::{
    Fixture, key,
    xa::{SOON, Server},
};
use crate::engine::{
    AtPool,
    phase_two::finish::{PhaseTwo, PhaseTwoError, UndoPolicy},
};

pub(crate) const TABLES: &str = "
CREATE TABLE stock (product INTEGER PRIMARY KEY, count INTEGER);
CREATE TABLE line (id INTEGER PRIMARY KEY, product INTEGER,
                   FOREIGN KEY (product) REFERENCES stock (product));
INSERT INTO stock VALUES (1, 10), (2, 20);
INSERT INTO line VALUES (1, 2);";

/// The undo of `write` needs a lock that a session takes with `holding`. `{}` in `expected` stands
/// for that session's id.
#[derive(Clone, Copy)]
pub(crate) struct Case<'a> {
    pub(crate) write: &'a str,
    pub(crate) holding: &'a str,
    pub(crate) expected: &'a str,
}

/// The undo needs its own row.
pub(crate) const ROW: Case<'_> = Case {
    write: "UPDATE stock SET count = 0 WHERE product = 1",
    holding: "BEGIN; SELECT * FROM stock WHERE product = 1 FOR UPDATE",
    expected: "a row of stock, behind session {} (",
};

/// The check of a foreign key needs a row of another table.
pub(crate) const PARENT: Case<'_> = Case {
    write: "UPDATE line SET product = 1",
    holding: "BEGIN; SELECT * FROM stock WHERE product = 2 FOR UPDATE",
    expected: "a row of stock to restore rows of line, behind session {} (",
};

impl Case<'_> {
    /// Asserts that an undo on `pool` reports its wait while it lasts, and with `in_error` also
    /// when it gives up.
    pub(crate) async fn assert_reported<DB: Server>(
        self,
        f: &Fixture<DB>,
        pool: &AtPool<DB>,
        number: u64,
        in_error: bool,
    ) {
        let key = key(number);
        f.branch(key.xid, &[self.write]).await.expect("commits");
        let holder = <<DB as Database>::Connection as Connection>::connect(&f.url).await;
        let mut holder = holder.expect("connects");
        let rows = DB::fetch_rows(&mut holder, DB::SESSION.to_owned()).await;
        let session = DB::read_int(&rows.expect("a row")[0], 0).expect("its id");
        DB::send(&mut holder, self.holding.to_owned())
            .await
            .expect("locks");
        let expected = self.expected.replace("{}", &session.to_string());
        let mut reports = f.registrar.undo_wait.subscribe();
        let (failure, mut failures) = watch::channel(String::new());
        let undo = async {
            // On a busy machine, an undo may give up before it has found the blocker.
            loop {
                match <DB as PhaseTwo>::roll_back(pool, key, true, UndoPolicy::Check).await {
                    Err(PhaseTwoError::Failed { reason }) => _ = failure.send_replace(reason),
                    result => return result,
                }
            }
        };
        let observe = async {
            let reported = async {
                let is_expected = |text: &String| text.contains(&expected);
                reports.wait_for(is_expected).await.expect("still open");
                f.registrar.until_blocked(key.xid).await;
                if in_error {
                    failures.wait_for(is_expected).await.expect("still open");
                }
            };
            let seen = timeout(SOON, reported).await;
            let last = [reports.borrow().clone(), failures.borrow().clone()];
            assert!(seen.is_ok(), "{last:?} lacks {expected:?}");
            holder.close().await.expect("releases its locks");
        };
        assert_eq!(tokio::join!(undo, observe).0, Ok(()));
        f.registrar.release();
    }
}
