//! Checks fencing tokens, so that a local transaction rejects a stale lock holder.

use super::{AtConnection, State};
use crate::{
    engine::tables::{lease::name_in_sql, messages::missing, own_tables::OwnTables},
    error::Error,
};

impl<DB: OwnTables> AtConnection<DB> {
    /// Checks a fencing token for the lock `name`, so that a stale holder cannot commit.
    ///
    /// The transaction can commit only if no later holder has fenced in this database, and later
    /// holders wait until it ends. The token can come from any lock whose tokens increase with each
    /// holder.
    ///
    /// Call this before the transaction reads anything. Otherwise an earlier holder can still
    /// change the data that was read.
    ///
    /// # Errors
    /// [`Error::Fenced`], which [`Error::from_sqlx`] extracts. After any error, the transaction can
    /// only roll back.
    pub async fn fence(&mut self, name: &str, token: u64) -> Result<(), sqlx::Error> {
        self.roll_back_dropped().await?;
        if self.only_reads() {
            return Err(self.pool.refuse_write(Some("accede_lease".to_owned())));
        }
        if self.branch.is_none() {
            self.write_deferred().await?;
            self.begin_non_branch().await?;
        }
        if self.usable()? == State::Idle {
            self.begin_branch().await?;
        }
        self.raise_token(name, token)
            .await
            .map_err(|error| self.fail_with(error))?;
        self.state = State::Open;
        Ok(())
    }

    /// Raises the fencing token that is stored for the lock `name`. The write is not recorded as a
    /// change, so an undo does not revert it.
    async fn raise_token(&mut self, name: &str, token: u64) -> Result<(), sqlx::Error> {
        if i64::try_from(token).is_err() {
            return Err(Error::Configuration(format!(
                "the token {token} is too large; tokens must be below 2^63"
            ))
            .into());
        }
        let (table, key) = (
            DB::table(&self.pool, "accede_lease"),
            name_in_sql::<DB>(name)?,
        );
        let higher = |old: &str| format!("CASE WHEN {old} < {token} THEN {token} ELSE {old} END");
        let text = format!(
            "INSERT INTO {table} (name, token) VALUES ({key}, {token}) {}; SELECT token FROM {table} WHERE name = {key}{}",
            DB::or_set("accede_lease", "token", &higher),
            DB::AS_LOCKED,
        );
        let rows = if self.branch.is_some() {
            self.watch()
                .over(DB::fetch_rows(self.pooled.get(), text))
                .await
        } else {
            DB::fetch_rows(self.pooled.get(), text).await
        };
        let rows = rows.map_err(missing::<DB>("accede_lease", "checking a fencing token"))?;
        if self.branch.is_some() {
            DB::after_own_row(self);
        }
        match DB::read_int(rows.first().ok_or(sqlx::Error::RowNotFound)?, 0)?.unsigned_abs() {
            highest if highest > token => Err(Error::Fenced {
                name: name.to_owned(),
                token,
                highest,
            }
            .into()),
            _ => Ok(()),
        }
    }
}
