//! An HTTP service that records its calls.

use std::sync::{Arc, Mutex};

use axum::{
    body::Bytes,
    http::{HeaderMap, Uri},
    response::{IntoResponse, Response},
};

use super::*;

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) uri: Uri,
    pub(super) headers: HeaderMap,
    pub(super) body: String,
}

impl Call {
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    }

    pub(super) fn key(&self) -> &str {
        self.header("ce-partitionkey")
    }
}

pub(super) struct Receiver {
    pub(super) url: String,
    /// Each call, and whether it has succeeded.
    calls: Arc<Mutex<Vec<(Call, bool)>>>,
}

impl Receiver {
    /// If `respond` returns `None`, the call hangs.
    pub(super) async fn start<R: IntoResponse>(
        respond: impl Fn(&Call) -> Option<R> + Clone + Send + Sync + 'static,
    ) -> Result<Self> {
        let calls = Arc::<Mutex<Vec<_>>>::default();
        let ledger = Arc::clone(&calls);
        let handle = move |uri, headers, body: Bytes| {
            let body = String::from_utf8_lossy(&body).into_owned();
            let call = Call { uri, headers, body };
            let response: Option<Response> = respond(&call).map(IntoResponse::into_response);
            let is_ok = response
                .as_ref()
                .is_some_and(|response| response.status().is_success());
            ledger.lock().expect("not poisoned").push((call, is_ok));
            async {
                match response {
                    Some(response) => response,
                    None => std::future::pending().await,
                }
            }
        };
        let address = serve(axum::Router::new().fallback(handle)).await?;
        Ok(Self {
            url: format!("http://{address}"),
            calls,
        })
    }

    /// Waits until at least `count` calls have succeeded (or failed, if `succeeded` is false), and
    /// returns them.
    pub(super) async fn until(&self, succeeded: bool, count: usize) -> Result<Vec<Call>> {
        let enough = async || {
            let calls = self.calls.lock().expect("not poisoned");
            let found = calls.iter().filter(|(_, is_ok)| *is_ok == succeeded);
            (found.clone().count() >= count).then(|| found.map(|(call, _)| call.clone()).collect())
        };
        eventually(
            &format!("{count} calls with success = {succeeded}"),
            SOON,
            enough,
        )
        .await
    }
}
