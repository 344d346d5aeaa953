//! Runs a global transaction as the packages do, with JSON over HTTP. Unlike the Rust library, they
//! wait for the coordinator to begin one.

use accede_proto::{PROOF_HEADER, XID_HEADER, Xid};
use accede_tm_client::propagate::CALL_HEADER;
use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};

use super::front::{Failure, TIMEOUT, refused, unknown};

pub(super) struct Package {
    pub(super) client: Client,
    pub(super) coordinator: String,
}

/// Adds the XID and its proof to a call, and the id by which the called service would recognize a repeat.
pub(super) fn join(request: RequestBuilder, xid: Xid, proof: &str) -> RequestBuilder {
    let call = format!("{:016x}", rand::random::<u64>());
    request
        .header(XID_HEADER, xid.to_string())
        .header(PROOF_HEADER, proof)
        .header(CALL_HEADER, call)
}

impl Package {
    /// Begins a transaction, passes its XID and proof to `work`, and commits if that succeeds.
    pub(super) async fn run<F>(&self, work: impl FnOnce(Xid, String) -> F) -> Result<(), Failure>
    where
        F: Future<Output = Result<(), Failure>>,
    {
        let request =
            json!({"name": "order", "timeout_ms": TIMEOUT.as_millis(), "require_proof": true});
        let begun = self.call("Begin", &request).await.map_err(refused)?;
        let decimal = &begun["xid"];
        let xid = decimal
            .as_str()
            .and_then(|xid| Xid::from_u64(xid.parse().ok()?));
        let xid = xid.ok_or_else(|| refused(&begun))?;
        let proof = begun["proof"].as_str().ok_or_else(|| refused(&begun))?;
        if let Err(failure) = work(xid, proof.to_owned()).await {
            let request = json!({"xid": decimal, "reason": "a service has failed"});
            self.call("RollBack", &request).await.map_err(unknown)?;
            return Err(failure);
        }
        let request = json!({"xid": decimal});
        let outcome = self.call("Commit", &request).await.map_err(unknown)?;
        match outcome["decision"].as_str() {
            Some("DECISION_COMMIT") => Ok(()),
            Some("DECISION_ROLL_BACK") => Err(refused(outcome)),
            _ => Err(unknown(outcome)),
        }
    }

    async fn call(&self, method: &str, request: &Value) -> reqwest::Result<Value> {
        let url = format!("{}/accede.v1.Transactions/{method}", self.coordinator);
        let post = self.client.post(url).header("accede-begin", "early");
        let response = post.json(request).send().await?;
        response.error_for_status()?.json().await
    }
}
