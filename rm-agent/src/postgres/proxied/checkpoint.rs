//! Keeps `accede_checkpoint` current, so that ordinary writes skip the undo records that a long
//! snapshot keeps from being removed.

use sqlx::PgPool;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::limits;

/// The task that takes checkpoints. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Checkpoints {
    _task: AbortOnDropHandle<()>,
}

impl Checkpoints {
    pub(super) fn start(pool: PgPool) -> Self {
        let task = tokio::spawn(async move {
            while !pool.is_closed() {
                sleep(limits::CHECKPOINT_AGAIN).await;
                // It gives way to a restore, which locks the same tables in another order.
                let take =
                    sqlx::raw_sql("SET LOCAL lock_timeout = 10; SELECT accede_take_checkpoint()");
                if let Err(error) = take.execute(&pool).await {
                    tracing::debug!(%error, "could not take a checkpoint of undo_log");
                }
            }
        });
        Self {
            _task: AbortOnDropHandle::new(task),
        }
    }
}
