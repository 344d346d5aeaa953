//! Keeps nested annotated functions below the compiler's recursion limit.

use std::{
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll},
};

pin_project_lite::pin_project! {
    /// The future `Outer`, which contains the function's future `F` many types deep.
    ///
    /// To prove that a future is `Send`, the compiler descends through at most 128 types, and remembers
    /// those that it has seen. The first field lets it meet `F` near the top.
    #[derive(Debug)]
    pub struct Shallow<F, Outer> {
        function: PhantomData<F>,
        #[pin]
        outer: Outer,
    }
}

impl<F, Outer> Shallow<F, Outer> {
    pub(super) fn new(outer: Outer) -> Self {
        let function = PhantomData;
        Self { function, outer }
    }
}

impl<F, Outer: Future> Future for Shallow<F, Outer> {
    type Output = Outer::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.project().outer.poll(cx)
    }
}
