//! The error types that an annotated function may return.

use accede::{Accede, Error, transaction};
use axum::{
    Json,
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use serde_json::Value;

use crate::support::Coordinator;

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Own(#[from] Error);

/// Returns the error of a function with this error type, whose commit fails.
macro_rules! failed_commit {
    ($error:ty) => {{
        #[transaction(retries = 1)]
        async fn doomed() -> Result<(), $error> {
            accede::client::context::doom("the bank said no").expect("it is in a transaction");
            Ok(())
        }
        doomed().await.err().expect("the commit fails")
    }};
}

#[tokio::test]
async fn failed_commit_is_reported_in_each_error_type() -> anyhow::Result<()> {
    let coordinator = Coordinator::start().await?;
    let builder = Accede::builder("front").coordinator(coordinator.url());
    builder.start().await?;

    let statuses = [
        failed_commit!(StatusCode),
        failed_commit!(Response).status(),
        failed_commit!(Own).0.http_status(),
        failed_commit!((StatusCode, Json<Own>)).0,
        failed_commit!((StatusCode, Json<String>)).0,
        Error::from(failed_commit!(sqlx::Error)).http_status(),
        Err::<(), _>(failed_commit!(axum::response::ErrorResponse))
            .into_response()
            .status(),
    ];
    assert_eq!(statuses, [StatusCode::SERVICE_UNAVAILABLE; 7]);
    assert_eq!(
        failed_commit!(actix_web::Error).error_response().status(),
        503
    );
    assert_eq!(failed_commit!(tonic::Status).code(), tonic::Code::Aborted);
    assert!(failed_commit!(anyhow::Error).is::<Error>());
    assert!(!failed_commit!(Error).may_have_committed());

    for text in [
        failed_commit!(Box<dyn std::error::Error>).to_string(),
        failed_commit!(Box<dyn std::error::Error + Send + Sync>).to_string(),
        failed_commit!(sea_orm::DbErr).to_string(),
        failed_commit!((StatusCode, String)).1,
        failed_commit!((StatusCode, Json<Value>)).1["error"].to_string(),
    ] {
        assert!(text.contains("the bank said no"), "{text}");
    }
    Ok(())
}

#[test]
fn database_error_is_shown_without_a_prefix_and_kept_out_of_responses() {
    let error = Error::from(accede::agent::Error::Configuration("a secret".to_owned()));
    assert_eq!(error.to_string(), "a secret");
    let status = tonic::Status::from(error);
    assert_eq!(status.message(), "the request failed in the database");
}

#[tonic::async_trait]
trait Front {
    async fn order(&self) -> Result<tonic::Response<()>, tonic::Status>;
}

#[tonic::async_trait]
impl Front for () {
    #[transaction]
    async fn order(&self) -> Result<tonic::Response<()>, tonic::Status> {
        assert!(accede::client::current_xid().is_some());
        Ok(tonic::Response::new(()))
    }
}

#[tokio::test]
async fn method_of_a_tonic_service_runs_in_a_transaction() -> anyhow::Result<()> {
    let coordinator = Coordinator::start().await?;
    let builder = Accede::builder("front").coordinator(coordinator.url());
    builder.start().await?;
    ().order().await?;
    Ok(())
}
