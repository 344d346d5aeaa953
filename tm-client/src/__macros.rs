//! Support code for the attribute macros. Do not use it directly.
//!
//! The `PhantomData` argument of these functions fixes the function's return type before the
//! compiler checks the rules and the body, so that compile errors name the correct type.

use std::{
    fmt::{Debug, Display},
    marker::PhantomData,
    sync::Arc,
};

pub use accede_link::idempotency::HasAnswers;
use accede_link::{foreign_error::ForeignError, idempotency::Answers, reason::one_line};
use serde::{Serialize, de::DeserializeOwned};

pub use crate::run::Run;
use crate::{
    Error, HoldsTransactionError, Options, Propagation, TransactionClient,
    keys::{Json, Key},
    limits::MAX_REASON_BYTES,
    propagation::of_type,
};

/// The error type of an annotated function. The compiler infers `Marker`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot represent the errors of a global transaction",
    label = "the error type must implement `From<accede_tm_client::Error>`",
    note = "the function must be able to report a failed commit or an unknown outcome: with \
     thiserror, add a variant like `Transaction(#[from] accede_tm_client::Error)`"
)]
pub trait FunctionError<Marker> {
    /// Wraps the client's error.
    fn convert_error(error: Error) -> Self;
}

#[diagnostic::do_not_recommend]
impl<E: HoldsTransactionError> FunctionError<()> for E {
    fn convert_error(error: Error) -> Self {
        E::from_transaction(error)
    }
}

#[diagnostic::do_not_recommend]
impl<E: ForeignError<Marker>, Marker> FunctionError<(Marker,)> for E {
    fn convert_error(error: Error) -> Self {
        <E as ForeignError<Marker>>::convert_error(Box::new(error))
    }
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
    // sqlx puts this before the agent's errors.
    text.replace("error in Any driver mapping: ", "")
}

/// Prepares one call of the function.
#[must_use]
pub fn run<T, E: FunctionError<Marker>, Marker>(
    client: &TransactionClient,
    options: Options,
    propagation: Propagation,
    _returned: PhantomData<Result<T, E>>,
) -> Run<T, E> {
    Run::new(client, options, propagation, E::convert_error)
}

/// Like [`run`], for the attribute of the crate `accede`, which converts errors by its own rules.
#[must_use]
pub fn run_converting<T, E>(
    client: &TransactionClient,
    options: Options,
    propagation: Propagation,
    convert_error: fn(Error) -> E,
) -> Run<T, E> {
    Run::new(client, options, propagation, convert_error)
}

impl<T, E> Run<T, E> {
    /// Applies the attribute's `retries`.
    #[must_use]
    pub fn retries(mut self, retries: u32) -> Self {
        self.call.retries = retries;
        self
    }

    /// Applies the attribute's `key`, `request` and `database`.
    #[must_use]
    pub fn key(
        mut self,
        name: &'static str,
        key: &(impl Serialize + ?Sized),
        request: &(impl Serialize + ?Sized),
        answers: Arc<dyn Answers>,
    ) -> Self
    where
        T: Serialize + DeserializeOwned,
    {
        self.call.key = Key::new(name, key, request, answers);
        self.json = matches!(self.call.key, Ok(Some(_))).then(|| Json::new(name));
        self
    }
}

/// Rolls back on the errors for which `rule` returns `rolls_back`, with `text` as the reason.
pub fn verdict<T, E>(
    _returned: PhantomData<Result<T, E>>,
    text: impl FnOnce(&E) -> String,
    rule: impl FnOnce(&E) -> bool,
    rolls_back: bool,
) -> impl FnOnce(&E) -> Option<String> {
    move |error| (rule(error) == rolls_back).then(|| text(error))
}

/// Clones a parameter for one attempt.
pub fn for_retry<T: Clone>(parameter: &T) -> T {
    parameter.clone()
}
