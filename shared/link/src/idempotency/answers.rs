//! How `#[global_transaction]` reaches the agent's database without depending on the agent.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use uuid::Uuid;

/// The table `accede_answer`, which keeps a key's result for longer than the coordinator does. Both
/// methods run in the task's global transaction, and fail with the database's message.
pub trait Answers: Send + Sync {
    /// Returns what a committed transaction, or the task's own, has stored.
    fn look_up(&self, id: Uuid) -> BoxFuture<'_, Result<Option<Vec<u8>>, String>>;

    /// Returns false if another transaction has stored an answer meanwhile.
    fn store(&self, id: Uuid, answer: Vec<u8>) -> BoxFuture<'_, Result<bool, String>>;
}

/// A value for the attribute's `database`.
pub trait HasAnswers {
    /// Returns the table in this database.
    fn accede_answers(&self) -> Arc<dyn Answers>;
}
