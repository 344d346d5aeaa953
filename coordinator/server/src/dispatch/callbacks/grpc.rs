//! Calls a saga step over gRPC, through `accede.v1.SagaStep`.

use std::error::Error as _;

use accede_core::{Outcome, Payload, limits as core_limits};
use accede_proto::v1::{StepCall, saga_step_client::SagaStepClient, step_call::Direction};
use bytes::Bytes;
use prost::Message as _;
use tonic::{Code, Request, Status, metadata::MetadataMap, transport::Endpoint};
use url::Url;

use super::{
    Call, CallResult, problem,
    trust::{Connector, reason},
};
use crate::{
    limits::{CALLBACK_CONNECT, MESSAGE_BYTES},
    wire::convert,
};

/// The extra bytes allowed for the gRPC message that wraps a saga step's result.
const ENVELOPE_BYTES: usize = 1_024;

/// The endpoint for a `grpc://` or `grpcs://` URL.
pub(crate) fn endpoint(url: &Url) -> Result<Endpoint, tonic::transport::Error> {
    let host = url.host_str().unwrap_or_default();
    let scheme = match url.scheme() {
        "grpcs" => "https",
        _ => "http",
    };
    let place = format!("{scheme}://{host}:{}", url.port().unwrap_or_default());
    Ok(Endpoint::from_shared(place)?.connect_timeout(CALLBACK_CONNECT))
}

pub(super) async fn call(connector: Connector, call: &Call<'_>) -> CallResult {
    let url = call.shown();
    let endpoint = match endpoint(&call.url) {
        Ok(endpoint) => endpoint.timeout(call.limit),
        Err(error) => return call.definite_failure(format!("{url} cannot be called: {error}")),
    };
    let channel = match endpoint.connect_with_connector(connector).await {
        Ok(channel) => channel,
        Err(error) => return call.unreachable(&reason(&error)),
    };
    let most = if call.runs() {
        core_limits::MAX_STEP_RESULT_BYTES + ENVELOPE_BYTES
    } else {
        // The result of a compensation is ignored, so it may exceed the size limit for a step's
        // result.
        MESSAGE_BYTES
    };
    let mut client = SagaStepClient::new(channel).max_decoding_message_size(most);
    let direction = if call.runs() {
        Direction::Run
    } else {
        Direction::Compensate
    };
    let mut request = Request::new(StepCall {
        xid: call.order.xid.get(),
        branch: call.order.branch.0,
        step: (*call.step.name).to_owned(),
        attempt: call.order.attempt.0,
        direction: direction.into(),
        input: Bytes::copy_from_slice(&call.order.payload),
        results: convert::saga::outputs(&call.step.results),
        result: call.step.result.as_deref().map(Bytes::copy_from_slice),
        idempotency_key: call.idempotency_key(),
    });
    let headers = call.headers(&request.get_ref().encode_to_vec());
    *request.metadata_mut() = MetadataMap::from_headers(headers);
    match client.run(request).await {
        Ok(_) if !call.runs() => Outcome::Finished.into(),
        Ok(done) => Outcome::Ran(Payload::from(&done.into_inner().result[..])).into(),
        Err(status) => from_status(call, &status),
    }
}

fn from_status(call: &Call<'_>, status: &Status) -> CallResult {
    let description = format!(
        "{} returned {:?}: {}",
        call.shown(),
        status.code(),
        status.message()
    );
    match status.code() {
        // A gRPC status with a source error comes from a broken connection and not from the
        // service, whatever its code.
        _ if status.source().is_some() => call.no_response(format!(
            "{} did not respond: {}",
            call.shown(),
            status.message()
        )),
        Code::FailedPrecondition if !status.message().is_empty() => {
            call.definite_failure(status.message().to_owned())
        }
        // These codes mean that no retry can succeed. tonic also reports an oversized result as
        // `OutOfRange`.
        Code::FailedPrecondition | Code::OutOfRange => call.definite_failure(description),
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => {
            call.no_response(description)
        }
        _ => Outcome::Failed(problem(description)).into(),
    }
}
