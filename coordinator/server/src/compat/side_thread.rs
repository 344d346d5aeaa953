//! Runs HTTP on a second thread when the daemon has only one worker thread.
//!
//! An HTTP/1 request costs several times as much as the decision that it asks for. More workers do
//! not help on few cores: they steal each other's tasks and wake each other for every message. This
//! thread owns its connections, and responds to all callers of a log entry in one batch.

use std::sync::mpsc;

use tokio::{
    runtime::{Builder, Handle},
    task::spawn_blocking,
};
use tokio_util::sync::CancellationToken;

/// Returns the runtime on which to spawn HTTP work. The thread ends when `until` completes, or with
/// the caller's runtime.
pub(crate) fn start(until: impl Future<Output = ()> + Send + 'static) -> Handle {
    let here = Handle::current();
    if here.metrics().num_workers() > 1 {
        return here;
    }
    let (end, (handle_sender, started)) = (CancellationToken::new(), mpsc::channel());
    let ends = end.clone().drop_guard();
    tokio::spawn(async move {
        until.await;
        drop(ends);
    });
    // Run the side thread as a blocking task, which the caller's runtime waits for when it ends, so
    // that no task outlives that runtime.
    spawn_blocking(
        move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) if handle_sender.send(runtime.handle().clone()).is_ok() => {
                runtime.block_on(end.cancelled())
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "HTTP is running without a dedicated thread"),
        },
    );
    started.recv().unwrap_or(here)
}

#[cfg(test)]
mod tests {
    use std::{future::pending, sync::Arc, thread};

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn tasks_run_on_the_side_thread_until_it_is_stopped() {
        let (end, until) = oneshot::channel::<()>();
        let side = start(async { drop(until.await) });
        let there = side.spawn(async { thread::current().id() }).await;
        assert_ne!(there.expect("it runs"), thread::current().id());
        let endless = side.spawn(pending::<()>());
        drop(end);
        assert!(endless.await.is_err_and(|error| error.is_cancelled()));
    }

    #[test]
    fn no_task_outlives_the_runtime_of_the_caller() {
        let held = Arc::new(());
        let by_task = Arc::clone(&held);
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .build()
            .expect("a runtime");
        runtime.block_on(async {
            start(pending()).spawn(async move {
                pending::<()>().await;
                drop(by_task);
            });
        });
        drop(runtime);
        assert_eq!(Arc::strong_count(&held), 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn runtime_with_several_workers_starts_no_side_thread() {
        let workers = start(pending()).metrics().num_workers();
        assert_eq!(workers, 2);
    }
}
