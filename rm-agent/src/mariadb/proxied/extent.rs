//! Begins and ends a branch in a session whose transaction belongs to a client.

use super::super::{
    AtConnection,
    session::{self, BEGAN, BEGIN_SAVEPOINT, EMPTY_CAPTURE, NOW, READ_SETTINGS, STILL_OPEN},
};

/// Gives the client its lock timeout back, if a branch has lowered it.
macro_rules! restore {
    () => {
        "SET SESSION innodb_lock_wait_timeout = \
         CAST(COALESCE(@accede_wait, @@session.innodb_lock_wait_timeout) AS UNSIGNED), \
         @accede_wait = NULL"
    };
}

/// Rolls back a client's transaction, whatever its branch has done. It is a text of several
/// statements.
pub const ROLLBACK: &str = concat!(restore!(), "; ROLLBACK AND NO CHAIN NO RELEASE");

/// Which part of the client's transaction a branch covers.
///
/// Unlike the library, a lent branch leaves `autocommit` alone. The proxy sees the status of every
/// response, and lets no statement follow a rollback by the server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    /// The branch starts the transaction. That would commit an open one, and without `autocommit`
    /// it would drop the savepoints of one that the server does not report yet.
    pub(super) starts: bool,
    /// The transaction ends with the branch.
    pub(super) ends: bool,
}

impl Extent {
    pub(super) const WHOLE: Self = Self {
        starts: true,
        ends: true,
    };
    pub(super) const PART: Self = Self {
        starts: false,
        ends: false,
    };

    /// The SQL that writes an undo record with `insert` and commits, and how many of its statements
    /// come before the one that commits.
    pub(in crate::mariadb) fn commit(insert: &str) -> (String, usize) {
        let end = concat!(restore!(), "; COMMIT AND NO CHAIN NO RELEASE");
        (format!("{STILL_OPEN}{insert}; {end}"), 3)
    }

    /// The SQL that ends a branch without an undo record.
    pub(in crate::mariadb) fn commit_unrecorded(self) -> &'static str {
        if self.ends {
            concat!(
                "RELEASE SAVEPOINT accede_begun; ",
                restore!(),
                "; COMMIT AND NO CHAIN NO RELEASE"
            )
        } else {
            // Releasing the savepoint would release the client's later ones too.
            restore!()
        }
    }

    pub(in crate::mariadb) fn roll_back(self) -> &'static str {
        if self.ends {
            ROLLBACK
        } else {
            concat!(restore!(), "; ROLLBACK TO SAVEPOINT accede_begun")
        }
    }
}

impl AtConnection {
    /// Begins a branch on a lent session. Its settings are read only if they may have changed.
    pub(in crate::mariadb) async fn begin_lent(
        &mut self,
        extent: Extent,
        lock_timeout_s: u64,
    ) -> Result<(), sqlx::Error> {
        let start = if extent.starts {
            "START TRANSACTION; "
        } else {
            ""
        };
        let known = self.pooled.session().checked.clone();
        let rest = match known {
            Some(_) => format!(", {BEGAN} = {NOW}"),
            None => format!("; {READ_SETTINGS}"),
        };
        let message = format!(
            "{start}SAVEPOINT {BEGIN_SAVEPOINT}; \
             SET @accede_wait = @@session.innodb_lock_wait_timeout, SESSION innodb_lock_wait_timeout \
             = CAST(LEAST(@@session.innodb_lock_wait_timeout, {lock_timeout_s}) AS UNSIGNED), \
             {EMPTY_CAPTURE}{rest}"
        );
        self.pooled.mark_dirty();
        let row = session::send(self.pooled.get(), message).await?;
        let session = match (row, known) {
            (Some(row), _) => session::read(&row, self.pool.database())?,
            (None, known) => known.ok_or(sqlx::Error::RowNotFound)?.0,
        };
        self.pooled.session().checked = Some((session.for_next_branch(), 0));
        self.own_branch().begin(session);
        Ok(())
    }
}
