//! Support code for `#[transaction]`. Do not use it directly.

use std::marker::PhantomData;

use accede_link::foreign_error::ForeignError;
use accede_tm_client::{__macros::Run, __macros::run_converting, Options, Propagation};
#[cfg(feature = "axum")]
use axum::{Json, response::IntoResponse as _, response::Response};
use http::StatusCode;

use crate::{Error, running};

/// Prepares one call of the function. Fails if Accede is not running.
pub fn run<T, E: FunctionError<Marker>, Marker>(
    options: Options,
    propagation: Propagation,
    _returned: PhantomData<Result<T, E>>,
) -> Result<Run<T, E>, E> {
    let running = running::current().ok_or_else(|| E::convert_error(Error::NotRunning))?;
    let convert_error = |error| E::convert_error(Error::Transaction(error));
    Ok(run_converting(
        &running.client,
        options,
        propagation,
        convert_error,
    ))
}

/// The error type of an annotated function. The compiler infers `Marker`, which keeps the
/// implementations from overlapping.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot represent the errors of a global transaction",
    label = "the error type must implement `From<accede::Error>`",
    note = "with thiserror, add a variant like `Accede(#[from] accede::Error)`; the types of axum, \
     actix-web and tonic need Accede's feature of that name"
)]
pub trait FunctionError<Marker> {
    /// Wraps Accede's error.
    fn convert_error(error: Error) -> Self;
}

#[diagnostic::do_not_recommend]
impl<E: From<Error>> FunctionError<()> for E {
    fn convert_error(error: Error) -> Self {
        error.into()
    }
}

#[diagnostic::do_not_recommend]
impl<E: ForeignError<Marker>, Marker> FunctionError<(Marker,)> for E {
    fn convert_error(error: Error) -> Self {
        <E as ForeignError<Marker>>::convert_error(Box::new(error))
    }
}

/// These are not `From`, because a second conversion into such a common type would break the type
/// inference of unrelated code.
macro_rules! responses {
    ($($response:ty = $convert:expr;)*) => {$(
        impl FunctionError<StatusCode> for $response {
            fn convert_error(error: Error) -> Self {
                ($convert)(error.http_status(), error.response_text())
            }
        }
    )*};
}

responses! {
    StatusCode = |status, _| status;
    (StatusCode, String) = |status, text| (status, text);
}

#[cfg(feature = "axum")]
responses! {
    Response = |status, text| (status, text).into_response();
    (StatusCode, Json<String>) = |status, text| (status, Json(text));
    (StatusCode, Json<serde_json::Value>) = |status, text| (status, Json(serde_json::json!({ "error": text })));
}

#[cfg(feature = "axum")]
#[diagnostic::do_not_recommend]
impl<T: From<Error>> FunctionError<Json<()>> for (StatusCode, Json<T>) {
    fn convert_error(error: Error) -> Self {
        (error.http_status(), Json(error.into()))
    }
}
