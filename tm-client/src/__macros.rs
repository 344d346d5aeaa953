//! What the attribute macros expand to. Not for direct use.
//!
//! The empty argument tells the compiler the function's return type before it
//! looks at the rules and the body, so that its errors name the right one.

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

/// The client that the attribute names; cloned, as the body may take the place
/// that holds it.
#[must_use]
pub fn client(client: &TransactionClient) -> TransactionClient {
    client.clone()
}

/// An error of the user's, which may be of any type.
///
/// `(&&&Told(error)).text()` is that of the first of these traits that fits what the type can do: the
/// compiler takes off one reference after the other.
#[derive(Debug)]
pub struct Told<'a, E>(pub &'a E);

/// For errors that can be displayed.
pub trait Displayed {
    /// What the error says of itself.
    fn text(&self) -> String;
}

impl<E: Display> Displayed for &&Told<'_, E> {
    fn text(&self) -> String {
        // The alternate form of errors that collect causes, such as anyhow's, names them all.
        told::<E>(format_args!("{:#}", self.0))
    }
}

/// For others that can be debugged.
pub trait Debugged {
    /// What the error shows of itself.
    fn text(&self) -> String;
}

impl<E: Debug> Debugged for &Told<'_, E> {
    fn text(&self) -> String {
        told::<E>(format_args!("{:?}", self.0))
    }
}

/// For all others.
pub trait Silent {
    /// The error's type.
    fn text(&self) -> String;
}

impl<E> Silent for Told<'_, E> {
    fn text(&self) -> String {
        of_type::<E>()
    }
}

fn told<E>(text: std::fmt::Arguments<'_>) -> String {
    let text = one_line(text, MAX_REASON_BYTES);
    if text.is_empty() {
        return of_type::<E>();
    }
    text
}

/// Every error rolls back.
///
/// # Errors
/// As [`TransactionClient::run_judging`].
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

/// The errors that the rule names roll back.
///
/// # Errors
/// As [`TransactionClient::run_judging`].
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

/// The errors that the rule names commit.
///
/// # Errors
/// As [`TransactionClient::run_judging`].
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
