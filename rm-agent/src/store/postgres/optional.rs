//! Finds out whether a database has a function that an earlier version did not install.

use sqlx::{AssertSqlSafe, PgConnection, Row as _};

use crate::store::planning::optional::OptionalPart;

/// An SQL function that is an [`OptionalPart`].
#[derive(Debug)]
pub(super) struct OptionalFunction {
    name: &'static str,
    part: OptionalPart,
}

impl OptionalFunction {
    pub(super) fn new(name: &'static str, warning: &'static str) -> Self {
        let part = OptionalPart::new(warning);
        Self { name, part }
    }

    /// Whether the function exists, unless the database must be asked.
    pub(super) fn known(&self) -> Option<bool> {
        self.part.known()
    }

    /// Checks whether the function exists.
    pub(super) async fn is_installed(
        &self,
        connection: &mut PgConnection,
    ) -> Result<bool, sqlx::Error> {
        if let Some(known) = self.part.known() {
            return Ok(known);
        }
        let query = format!("SELECT to_regproc('{}') IS NOT NULL", self.name);
        let row = sqlx::raw_sql(AssertSqlSafe(query)).fetch_one(connection);
        Ok(self.part.note(row.await?.try_get(0)?))
    }
}
