//! Authenticates callers and limits their request rates.

use std::{collections::HashMap, num::NonZeroU32, sync::Arc};

use axum::{
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use http::{
    StatusCode,
    header::{AUTHORIZATION, RETRY_AFTER, WWW_AUTHENTICATE},
};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use crate::reason;

/// A caller's entry in the routes file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Caller {
    pub(crate) name: String,
    token_sha256: String,
    /// The caller's rate limit, which each gateway process enforces separately.
    requests_per_second: NonZeroU32,
}

/// The callers and their rate limiters, by the SHA-256 digest of their token.
pub(crate) type Callers = Arc<HashMap<String, (Caller, DefaultDirectRateLimiter)>>;

pub(crate) fn read(callers: Vec<Caller>) -> anyhow::Result<Callers> {
    let mut all = HashMap::new();
    for caller in callers {
        let (digest, name) = (
            caller.token_sha256.to_ascii_lowercase(),
            caller.name.clone(),
        );
        let is_digest = digest.len() == 64 && digest.bytes().all(|digit| digit.is_ascii_hexdigit());
        let limiter = RateLimiter::direct(Quota::per_second(caller.requests_per_second));
        anyhow::ensure!(
            is_digest && all.insert(digest, (caller, limiter)).is_none(),
            "caller {name} needs a unique token_sha256 of 64 hex digits"
        );
    }
    Ok(Arc::new(all))
}

pub(crate) async fn admit(
    State(callers): State<Callers>,
    mut request: Request,
    next: Next,
) -> Response {
    let token = request
        .headers()
        .get(AUTHORIZATION)
        .and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
    let Some((caller, limiter)) =
        token.and_then(|token| callers.get(&hex::encode(Sha256::digest(token))))
    else {
        return (
            StatusCode::UNAUTHORIZED,
            [(WWW_AUTHENTICATE, "Bearer")],
            reason(&request, "send Authorization: Bearer TOKEN\n"),
        )
            .into_response();
    };
    if limiter.check().is_err() {
        return (
            StatusCode::TOO_MANY_REQUESTS,
            [(RETRY_AFTER, "1")],
            reason(&request, "too many requests; retry in a second\n"),
        )
            .into_response();
    }
    request.extensions_mut().insert(caller.clone());
    next.run(request).await
}
