//! How a function relates to its caller's transaction, and the methods that run one.

#[cfg(doc)]
use crate::{CommitError, Error};
use crate::{HoldsTransactionError, Options, TransactionClient, run::Run};

/// Determines how a transactional function treats its caller's transaction.
///
/// | | caller has a transaction | caller has none |
/// |---|---|---|
/// | [`Required`](Self::Required) | joins it | begins one |
/// | [`RequiresNew`](Self::RequiresNew) | suspends it, begins another | begins one |
/// | [`Supports`](Self::Supports) | joins it | runs without one |
/// | [`NotSupported`](Self::NotSupported) | suspends it, runs without one | runs without one |
/// | [`Mandatory`](Self::Mandatory) | joins it | [`Error::Required`] |
/// | [`Never`](Self::Never) | [`Error::Forbidden`] | runs without one |
///
/// **Only the function that begins a transaction ends it.** A function that joins a transaction and
/// returns `Err` does not roll anything back; its caller decides. If the caller propagates the
/// error, as `?` does, the function that began the transaction returns it and everything rolls
/// back. If the caller handles the error and continues, the transaction still rolls back, unless the
/// function has only read. Use `RequiresNew` for work that must roll back on its own.
///
/// A suspended transaction resumes when the function returns. Until then it stays open, and its
/// timeout keeps running.
///
/// Inside a saga step, the saga's transaction counts as suspended. Nothing can join it, because the
/// step may be retried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Propagation {
    /// Joins the current transaction, or begins one if there is none.
    #[default]
    Required,
    /// Always begins a new transaction.
    RequiresNew,
    /// Joins the current transaction if there is one.
    Supports,
    /// Runs outside any transaction.
    NotSupported,
    /// Joins the current transaction, and fails if there is none.
    Mandatory,
    /// Runs outside any transaction, and fails if one is active.
    Never,
}

impl TransactionClient {
    /// Runs `work` in a transaction, as `#[global_transaction]` does.
    ///
    /// If this call begins the transaction, `Ok` commits it and `Err` rolls it back. See
    /// [`Propagation`] for the other cases.
    ///
    /// The call then returns `Ok` only if the coordinator decided to commit. If the transaction
    /// rolled back or its outcome is unknown, the value of `work` is dropped and the error says
    /// which. After [`CommitError::Unknown`], call [`outcome`](Self::outcome). An error from `work`
    /// is returned unchanged after the undo.
    ///
    /// If `work` panics or this future is dropped, the transaction is rolled back in the
    /// background.
    ///
    /// Operators see the error's type as the rollback reason. To record its message instead, as
    /// `#[global_transaction]` does, use [`run_judging`](Self::run_judging).
    ///
    /// # Errors
    /// Any error from `work`, and any [`Error`].
    pub fn run<T, E>(
        &self,
        options: Options,
        propagation: Propagation,
        work: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, E>>
    where
        E: HoldsTransactionError,
    {
        self.run_deciding(options, propagation, |_| true, work)
    }

    /// Like [`run`](Self::run), but rolls back only on the errors for which `rolls_back` returns
    /// true. On other errors, the transaction commits and the error is returned.
    ///
    /// # Errors
    /// Any error from `work`, and any [`Error`].
    pub fn run_deciding<T, E>(
        &self,
        options: Options,
        propagation: Propagation,
        rolls_back: impl FnOnce(&E) -> bool,
        work: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, E>>
    where
        E: HoldsTransactionError,
    {
        let verdict = move |error: &E| rolls_back(error).then(of_type::<E>);
        self.run_judging(options, propagation, verdict, work)
    }

    /// Like [`run`](Self::run), but `verdict` maps an error from `work` to a rollback reason. If it
    /// returns `None`, the transaction commits and the error is returned.
    ///
    /// ```no_run
    /// # use accede_tm_client::{Error, Options, Propagation, TransactionClient};
    /// # async fn place_order() -> Result<(), Error> { Ok(()) }
    /// # async fn example(transactions: TransactionClient) -> Result<(), Error> {
    /// let options = Options::new("place-order");
    /// let why = |error: &Error| Some(error.to_string()); // shown by `accede tx why`
    /// transactions
    ///     .run_judging(options, Propagation::Required, why, place_order())
    ///     .await
    /// # }
    /// ```
    ///
    /// # Errors
    /// Any error from `work`, and any [`Error`].
    pub fn run_judging<T, E>(
        &self,
        options: Options,
        propagation: Propagation,
        verdict: impl FnOnce(&E) -> Option<String>,
        work: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, E>>
    where
        E: HoldsTransactionError,
    {
        Run::new(self, options, propagation, E::from_transaction).once(verdict, work)
    }
}

/// Builds a rollback reason from the type name, for errors that may not implement `Display`.
pub(crate) fn of_type<E>() -> String {
    let name = std::any::type_name::<E>();
    format!("the function returned an error of the type {name}")
}
