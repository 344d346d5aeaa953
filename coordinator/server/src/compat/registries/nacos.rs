//! Registers an ephemeral instance through version 1 of Nacos's HTTP API.

use std::net::SocketAddr;

use http::{Method, StatusCode};
use url::form_urlencoded::Serializer;

use super::{
    Registry, Result,
    remote::{Call, Remote, Response},
};

pub(super) const PARAMETERS: &[&str] = &["namespace", "group", "cluster", "application"];
/// The code in the response to a heartbeat for an unknown instance.
const NOT_FOUND: u64 = 20_404;

pub(super) struct Nacos(pub(super) Remote);

impl Nacos {
    async fn send(&self, method: Method, path: &str, body: String) -> Result<Response> {
        let context = Some(&*self.0.path).filter(|path| !path.is_empty());
        let call = Call {
            method,
            path: &format!("{}/v1/{path}", context.unwrap_or("nacos")),
            authorization: None,
            content_type: "application/x-www-form-urlencoded",
            body,
        };
        self.0.call(&call).await
    }

    async fn log_in(&self) -> Result<Option<String>> {
        let Some((user, password)) = self.0.login()? else {
            return Ok(None);
        };
        let form = [("username", user), ("password", &password)];
        let form = Serializer::new(String::new()).extend_pairs(form).finish();
        let response = self.send(Method::POST, "auth/login", form).await?.json();
        let response =
            response.map_err(|error| format!("the login as {user:?} failed: {error}"))?;
        Ok(response["accessToken"].as_str().map(str::to_owned))
    }

    fn query(&self, own: SocketAddr) -> String {
        // The defaults of Seata's server.
        let group = self.0.parameter("group", "SEATA_GROUP");
        let service = format!(
            "{group}@@{}",
            self.0.parameter("application", "seata-server")
        );
        let mut query = Serializer::new(String::new());
        query.extend_pairs([
            ("serviceName", &*service),
            ("groupName", group),
            ("namespaceId", self.0.parameter("namespace", "public")),
            ("clusterName", self.0.parameter("cluster", "default")),
            ("ip", &own.ip().to_string()),
            ("port", &own.port().to_string()),
            ("ephemeral", "true"),
        ]);
        let token = self.0.token.lock();
        query.extend_pairs(token.iter().map(|token| ("accessToken", token)));
        query.finish()
    }

    /// Logs in when the token is missing or has expired.
    async fn call(&self, method: Method, path: &str, own: SocketAddr) -> Result<Response> {
        let send = async || {
            let path = format!("ns/{path}?{}", self.query(own));
            self.send(method.clone(), &path, String::new()).await
        };
        let response = send().await?;
        if !matches!(response.0, StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED) {
            return Ok(response);
        }
        let token = self.log_in().await?;
        *self.0.token.lock() = token;
        send().await
    }
}

impl Registry for Nacos {
    fn remote(&self) -> &Remote {
        &self.0
    }

    async fn register(&self, own: SocketAddr) -> Result<String> {
        let response = self.call(Method::POST, "instance", own).await?;
        response.require(StatusCode::OK, "ok")?;
        Ok(String::new())
    }

    async fn renew(&self, own: SocketAddr, _: &str) -> Result<bool> {
        let response = self.call(Method::PUT, "instance/beat", own).await?;
        // Other implementations of the API respond as to a registration.
        let is_ok = response.require(StatusCode::OK, "ok").is_ok();
        Ok(is_ok || response.json()?["code"] != NOT_FOUND)
    }

    async fn deregister(&self, own: SocketAddr, _: &str) -> Result {
        let response = self.call(Method::DELETE, "instance", own).await?;
        response.require(StatusCode::OK, "ok")
    }
}
