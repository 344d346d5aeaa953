//! Serves every unary gRPC method as a JSON POST to the same path, using the Protocol Buffers JSON
//! mapping.
//!
//! As with gRPC, a cross-origin web page cannot send this content type without CORS permission.

use axum::{
    Json,
    body::{Body, to_bytes},
    extract::Request,
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use http::{
    HeaderMap, HeaderValue, Method, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
};
use http_body_util::BodyExt as _;
use prost::Message as _;
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use serde_json::{json, value::Serializer};
use serde_path_to_error::Track;
use tonic::{Code, Status};

use crate::{
    limits::MESSAGE_BYTES,
    net::{body::HEAD_BYTES, lists},
    wire::refusal::REFUSAL_KEY,
};

/// Middleware that translates a JSON request to gRPC, and the response back to JSON.
pub(crate) async fn as_grpc(request: Request, next: Next) -> Response {
    if !is_json(request.headers()) {
        return next.run(request).await;
    }
    call(request, next)
        .await
        .unwrap_or_else(|status| failure(&status))
}

pub(crate) fn is_json(headers: &HeaderMap) -> bool {
    let kind = headers
        .get(CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok()?.split(';').next());
    kind.is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json"))
}

pub(crate) fn failure(status: &Status) -> Response {
    let refusal = status
        .metadata()
        .get(REFUSAL_KEY)
        .and_then(|code| code.to_str().ok());
    let body = json!({"refusal": refusal, "message": status.message()});
    (http_status(status.code()), Json(body)).into_response()
}

async fn call(request: Request, next: Next) -> Result<Response, Status> {
    let (mut head, body) = request.into_parts();
    let path = head.uri.path();
    let method = lists::method(path)
        .filter(|method| !method.is_client_streaming() && !method.is_server_streaming())
        .filter(|_| head.method == Method::POST)
        .ok_or_else(|| {
            Status::unimplemented(format!(
                "{} {path} cannot be called with JSON; POST to a unary method",
                head.method
            ))
        })?;
    let invalid = |error: &dyn std::fmt::Display| {
        Status::invalid_argument(format!(
            "the body is not a valid {} in JSON: {error}",
            method.input().name()
        ))
    };
    let text = to_bytes(body, MESSAGE_BYTES)
        .await
        .map_err(|error| invalid(&error))?;
    lists::check_json(&text)?;
    let message = decode(method.input(), &text).map_err(|error| invalid(&error))?;
    let length = (message.encoded_len() as u32).to_be_bytes();
    let framed = [&[0][..], &length, &message.encode_to_vec()].concat();
    head.headers.remove(CONTENT_LENGTH);
    head.headers
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));

    let (mut head, body) = next
        .run(Request::from_parts(head, Body::from(framed)))
        .await
        .into_parts();
    let body = body
        .collect()
        .await
        .map_err(|error| Status::unknown(error.to_string()))?;
    let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers));
    if let Some(status) = status.filter(|status| status.code() != Code::Ok) {
        return Err(status);
    }
    let (bytes, all_fields) = (
        body.to_bytes(),
        SerializeOptions::new()
            .skip_default_fields(false)
            .use_proto_field_name(true),
    );
    let answer = bytes
        .get(HEAD_BYTES..)
        .and_then(|bytes| DynamicMessage::decode(method.output(), bytes).ok());
    let answer =
        answer.and_then(|answer| answer.serialize_with_options(Serializer, &all_fields).ok());
    let answer = answer.ok_or_else(|| Status::unknown("the leader's response cannot be read"))?;
    head.headers.remove(CONTENT_TYPE);
    head.headers.remove(CONTENT_LENGTH);
    Ok((head.headers, Json(answer)).into_response())
}

/// Decodes a JSON message. The error names the invalid field.
fn decode(descriptor: MessageDescriptor, text: &[u8]) -> Result<DynamicMessage, String> {
    let (mut json, mut track) = (serde_json::Deserializer::from_slice(text), Track::new());
    let tracked = serde_path_to_error::Deserializer::new(&mut json, &mut track);
    let message = DynamicMessage::deserialize(descriptor, tracked);
    message
        .and_then(|message| json.end().map(|()| message))
        .map_err(|error| match track.path().to_string() {
            field if field.ends_with("xid") => {
                format!("{field}: {error}; an XID is a decimal string here, not 16 hex digits")
            }
            field if field == "." => error.to_string(),
            field => format!("{field}: {error}"),
        })
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound | Code::Unimplemented => StatusCode::NOT_FOUND,
        Code::Aborted | Code::FailedPrecondition | Code::AlreadyExists => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
