//! An API gateway for the shop. One layer handles transactions, and other crates do the rest.

pub mod callers;
pub mod proxy;
pub mod routes;

/// Returns the body of a refusal. It is empty for gRPC clients, which use the status and would
/// treat text as a malformed message.
fn reason(request: &axum::extract::Request, text: &'static str) -> &'static str {
    if accede::propagate::is_grpc(request.headers()) {
        ""
    } else {
        text
    }
}
