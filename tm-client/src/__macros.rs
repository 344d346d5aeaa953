//! Support code for the attribute macros. Do not use it directly.
//!
//! The `PhantomData` argument of each `run` function fixes the function's return type before the
//! compiler checks the rules and the body, so that compile errors name the correct type.

use std::{
    fmt::{Debug, Display},
    future::Future,
    marker::PhantomData,
};

use accede_link::reason::one_line;

use crate::{
    HoldsTransactionError, Options, Propagation, TransactionClient, limits::MAX_REASON_BYTES,
    propagation::of_type,
};

/// Clones the client that the attribute names, because the body may move the value that owns it.
#[must_use]
pub fn client(client: &TransactionClient) -> TransactionClient {
    client.clone()
}

/// Wraps an application error of any type.
///
/// `(&&&Told(error)).text()` uses autoref specialization: it resolves to the first of the following
/// traits that the type supports.
#[derive(Debug)]
pub struct Told<'a, E>(pub &'a E);

/// Formats errors that implement `Display`.
pub trait Displayed {
    /// Returns the error's `Display` output.
    fn text(&self) -> String;
}

impl<E: Display> Displayed for &&Told<'_, E> {
    fn text(&self) -> String {
        // The alternate format includes all causes for error types such as anyhow's.
        reason_text::<E>(format_args!("{:#}", self.0))
    }
}

/// Formats errors that implement `Debug` but not `Display`.
pub trait Debugged {
    /// Returns the error's `Debug` output.
    fn text(&self) -> String;
}

impl<E: Debug> Debugged for &Told<'_, E> {
    fn text(&self) -> String {
        reason_text::<E>(format_args!("{:?}", self.0))
    }
}

/// Formats errors that implement neither `Display` nor `Debug`.
pub trait Silent {
    /// Describes the error by its type name.
    fn text(&self) -> String;
}

impl<E> Silent for Told<'_, E> {
    fn text(&self) -> String {
        of_type::<E>()
    }
}

fn reason_text<E>(text: std::fmt::Arguments<'_>) -> String {
    let text = one_line(text, MAX_REASON_BYTES);
    if text.is_empty() {
        return of_type::<E>();
    }
    text
}

/// Runs the body and rolls back on any error.
///
/// # Errors
/// See [`TransactionClient::run_judging`].
pub async fn run<T, E: HoldsTransactionError>(
    client: &TransactionClient,
    options: Options,
    propagation: Propagation,
    _returned: PhantomData<Result<T, E>>,
    text: impl FnOnce(&E) -> String,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let verdict = |error: &E| Some(text(error));
    client
        .run_judging(options, propagation, verdict, work)
        .await
}

/// Runs the body and rolls back on the errors that the attribute's `rollback_on` function selects.
///
/// # Errors
/// See [`TransactionClient::run_judging`].
pub async fn run_rolling_back_on<T, E: HoldsTransactionError>(
    client: &TransactionClient,
    options: Options,
    propagation: Propagation,
    _returned: PhantomData<Result<T, E>>,
    text: impl FnOnce(&E) -> String,
    rolls_back: impl FnOnce(&E) -> bool,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let verdict = |error: &E| rolls_back(error).then(|| text(error));
    client
        .run_judging(options, propagation, verdict, work)
        .await
}

/// Runs the body and commits despite the errors that the attribute's `commit_on` function selects.
///
/// # Errors
/// See [`TransactionClient::run_judging`].
pub async fn run_committing_on<T, E: HoldsTransactionError>(
    client: &TransactionClient,
    options: Options,
    propagation: Propagation,
    _returned: PhantomData<Result<T, E>>,
    text: impl FnOnce(&E) -> String,
    commits: impl FnOnce(&E) -> bool,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let verdict = |error: &E| (!commits(error)).then(|| text(error));
    client
        .run_judging(options, propagation, verdict, work)
        .await
}
