//! The body of the public types `Tcc` and `Participant`, which differ only in how they are created.

/// Defines such a type. The names in its body are those of the caller's imports.
macro_rules! callable {
    ($(#[$docs:meta])* $name:ident) => {
        $(#[$docs])*
        pub struct $name<A, E, O = ()> {
            inner: Arc<dyn Callable<A, E, O>>,
        }

        impl<A, E, O> Clone for $name<A, E, O> {
            fn clone(&self) -> Self {
                Self {
                    inner: Arc::clone(&self.inner),
                }
            }
        }

        impl<A, E, O> fmt::Debug for $name<A, E, O> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($name))
                    .field("resource", &self.inner.resource())
                    .finish_non_exhaustive()
            }
        }

        impl<A: 'static, E: From<Error> + 'static, O: 'static> $name<A, E, O> {
            /// Runs phase one as a branch of the current task's global transaction. The other handlers
            /// follow when that transaction is decided.
            ///
            /// # Errors
            /// The handler's own error, or one of this crate's converted to it: [`Error::NoTransaction`]
            /// outside a transaction, [`Error::Refused`] if the coordinator refuses, or [`Error::TooLarge`]
            /// for oversized arguments. After an error nothing has taken effect, except after
            /// [`Error::CommitUnknown`], which rolls back the global transaction.
            pub async fn call(&self, arguments: A) -> Result<O, E> {
                let context = current(self.inner.resource())?;
                self.inner.call(context, arguments).await
            }

            /// Like [`call`](Self::call), but in the transaction `xid` instead of the current task's.
            ///
            /// # Errors
            /// The same as [`call`](Self::call).
            pub async fn call_in(&self, xid: Xid, arguments: A) -> Result<O, E> {
                let context = TransactionContext::new(xid);
                self.inner.call(context, arguments).await
            }

            /// The action's name.
            #[must_use]
            pub fn resource(&self) -> &str {
                self.inner.resource()
            }

            pub(crate) fn unbound(&self) -> Arc<dyn Unbound> {
                Arc::clone(&self.inner).unbound()
            }
        }
    };
}

pub(crate) use callable;
