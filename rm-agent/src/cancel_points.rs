//! Cancellation points at which a test can drop a future, and helpers to drop it there.
//!
//! A future that waits for a database can be dropped at each round trip. If the response is already
//! there, as happens on a busy machine, the future does not yield; [`cancel_point`] makes it yield
//! anyway.

#[cfg(any(test, feature = "testkit"))]
pub(crate) use limited::polled;
#[cfg(feature = "testkit")]
pub(crate) use limited::until_handler_returns;

/// A point between two steps at which the future may be dropped. Costs nothing outside [`polled`].
#[cfg(any(test, feature = "testkit"))]
pub(crate) async fn cancel_point() {
    if limited::LIMITED.get() {
        tokio::task::yield_now().await;
    }
}

/// Does nothing outside tests.
#[cfg(not(any(test, feature = "testkit")))]
pub(crate) fn cancel_point() -> std::future::Ready<()> {
    std::future::ready(())
}

/// The cancellation point between a handler's work and the local commit.
pub(crate) fn handler_returned() -> impl Future<Output = ()> {
    #[cfg(feature = "testkit")]
    limited::HANDLER_RETURNED.set(true);
    cancel_point()
}

#[cfg(any(test, feature = "testkit"))]
mod limited {
    use std::{
        cell::Cell,
        future::Future,
        pin::{Pin, pin},
        task::{Context, Poll},
    };

    thread_local! {
        /// Whether this thread is polling a future inside [`polled`], where cancellation points
        /// yield.
        pub(super) static LIMITED: Cell<bool> = const { Cell::new(false) };
        /// Whether a handler has returned during the current poll.
        #[cfg(feature = "testkit")]
        pub(super) static HANDLER_RETURNED: Cell<bool> = const { Cell::new(false) };
    }

    /// Gives up on a future after it was polled `left` times.
    struct PollLimited<'a, F> {
        future: Pin<&'a mut F>,
        left: usize,
    }

    impl<F: Future> Future for PollLimited<'_, F> {
        type Output = Option<F::Output>;

        fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
            if self.left == 0 {
                return Poll::Ready(None);
            }
            self.left -= 1;
            let before = LIMITED.replace(true);
            let output = self.future.as_mut().poll(context);
            LIMITED.set(before);
            output.map(Some)
        }
    }

    /// Polls a future at most `times` times and drops it. Returns `None` if it had not finished. A
    /// future that is passed as `Pin<&mut _>` is not dropped and can be resumed.
    pub(crate) async fn polled<F: Future>(times: usize, future: F) -> Option<F::Output> {
        let future = pin!(future);
        PollLimited {
            future,
            left: times,
        }
        .await
    }

    /// Gives up on a future as soon as a handler has returned in it. Use it inside [`polled`].
    #[cfg(feature = "testkit")]
    pub(crate) async fn until_handler_returns<F: Future>(future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        std::future::poll_fn(|context| {
            HANDLER_RETURNED.set(false);
            match future.as_mut().poll(context) {
                Poll::Pending if HANDLER_RETURNED.get() => Poll::Ready(None),
                output => output.map(Some),
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn future_stopped_at_the_poll_limit_can_resume() {
        let mut future = pin!(async {
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            7
        });
        assert_eq!(polled(0, future.as_mut()).await, None);
        assert_eq!(polled(2, future.as_mut()).await, None);
        assert_eq!(polled(1, future.as_mut()).await, Some(7));
    }

    #[tokio::test]
    async fn cancel_point_yields_only_under_a_poll_limit() {
        let steps = || async {
            cancel_point().await;
            7
        };
        assert_eq!(polled(1, steps()).await, None);
        assert_eq!(polled(2, steps()).await, Some(7));
        assert_eq!(futures_util::FutureExt::now_or_never(steps()), Some(7));
    }
}
