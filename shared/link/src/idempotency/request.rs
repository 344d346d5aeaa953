//! Identifies a request by its idempotency key, caller and digest.

use http::{
    header::{AUTHORIZATION, COOKIE},
    request::Parts,
};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use super::limits::MAX_IDEMPOTENCY_KEY_BYTES;

/// A function that identifies the sender of a request.
pub type Caller = dyn Fn(&Parts) -> String + Send + Sync;

/// A request has several keys, or one that is empty or too long.
#[derive(Debug, thiserror::Error)]
#[error(
    "a request must have a single Idempotency-Key of 1 to {MAX_IDEMPOTENCY_KEY_BYTES} bytes; use a UUID"
)]
pub struct MalformedKey;

/// Returns the request's key from its header, or from a URL parameter for HTML forms, which cannot
/// set headers.
pub fn key(request: &Parts) -> Result<Option<&[u8]>, MalformedKey> {
    let headers = request.headers.get_all("idempotency-key").iter();
    let query = request.uri.query().unwrap_or_default().split('&');
    let in_query = query.filter_map(|pair| pair.strip_prefix("idempotency-key="));
    let mut keys = headers
        .map(http::HeaderValue::as_bytes)
        .chain(in_query.map(str::as_bytes));
    let key = match (keys.next(), keys.next()) {
        (None, _) => return Ok(None),
        (Some([b'"', key @ .., b'"'] | key), None) => key,
        (Some(_), Some(_)) => return Err(MalformedKey),
    };
    match key.len() {
        1..=MAX_IDEMPOTENCY_KEY_BYTES => Ok(Some(key)),
        _ => Err(MalformedKey),
    }
}

/// Returns the id under which a caller's key is stored.
pub fn id(caller: Option<&str>, key: &[u8]) -> Uuid {
    let caller = Uuid::new_v5(&Uuid::nil(), caller.unwrap_or_default().as_bytes());
    Uuid::new_v5(&caller, key)
}

/// Returns a digest that is equal for a request and its retries. It covers the credentials if the
/// caller is not otherwise identified.
pub fn digest(request: &Parts, caller: Option<&str>, body: &[u8]) -> Vec<u8> {
    let path = request
        .uri
        .path_and_query()
        .map_or("", |path| path.as_str());
    let credentials = [AUTHORIZATION, COOKIE]
        .into_iter()
        .filter(|_| caller.is_none());
    let credentials = credentials
        .flat_map(|name| request.headers.get_all(name))
        .map(http::HeaderValue::as_bytes);
    let mut digest = Sha256::new();
    for part in [request.method.as_str().as_bytes(), path.as_bytes(), body]
        .into_iter()
        .chain(credentials)
    {
        digest.update((part.len() as u64).to_be_bytes());
        digest.update(part);
    }
    digest.finalize().to_vec()
}
