//! A SeaORM 2 connection whose statements take part in global transactions, in AT mode.
//!
//! Use [`AtDatabase`] in place of SeaORM's `DatabaseConnection`. Entities, active models, relations,
//! streams and nested transactions work unchanged.
//!
//! ```no_run
//! # fn example(agent: accede_rm_agent::RmAgent) -> Result<(), accede_rm_agent::Error> {
//! let db = accede_sea_orm::AtDatabase::from(agent.postgres_pool("stock")?);
//! # Ok(()) }
//! ```

#[macro_use]
mod statements;
#[macro_use]
mod transaction;

mod database;

use accede_link::foreign_error::ForeignError;
pub use accede_rm_agent::retry;
pub use database::AtDatabase;
use sea_orm::{DbErr, RuntimeErr};
pub use transaction::AtDatabaseTransaction;

/// Returns whether running the local transaction again may succeed, as
/// [`accede_rm_agent::is_retryable`] does for sqlx's errors.
#[must_use]
pub fn is_retryable(error: &DbErr) -> bool {
    let (DbErr::Conn(cause) | DbErr::Exec(cause) | DbErr::Query(cause)) = error else {
        return false;
    };
    matches!(cause, RuntimeErr::SqlxError(error) if accede_rm_agent::is_retryable(error))
}

/// Lets a `#[global_transaction]` function return `DbErr`.
impl ForeignError<AtDatabase> for DbErr {
    fn convert_error(error: Box<dyn std::error::Error + Send + Sync>) -> Self {
        Self::Custom(error.to_string())
    }
}
