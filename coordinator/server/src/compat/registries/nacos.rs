//! Registers an ephemeral instance through Nacos's HTTP API.
//!
//! | Nacos | Version 1 of the API | Version 3 |
//! |---|---|---|
//! | 1 and 2 | Yes | No |
//! | 3.0 and 3.1 | Unless it is switched off | Yes |
//! | 3.2 and later | No | Yes |

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::{Method, StatusCode};
use url::form_urlencoded::Serializer;

use super::{
    Registry, Result,
    address::Address,
    remote::{Call, Remote, Response},
};

pub(super) const PARAMETERS: &[&str] = &["namespace", "group", "cluster", "application"];

const V1_RENEWED: u64 = 10_200;
const V1_UNKNOWN_INSTANCE: u64 = 20_404;
const V3_SUCCESS: u64 = 0;
const V3_UNKNOWN_INSTANCE: u64 = 21_003;

#[derive(Clone, Copy, PartialEq)]
enum Api {
    V1,
    V3,
}

#[derive(Clone, Copy, PartialEq)]
enum Action {
    Register,
    Renew,
    Deregister,
}

impl Api {
    fn route(self, action: Action) -> (Method, &'static str) {
        match (self, action) {
            (Self::V1, Action::Register) => (Method::POST, "v1/ns/instance"),
            (Self::V1, Action::Renew) => (Method::PUT, "v1/ns/instance/beat"),
            (Self::V1, Action::Deregister) => (Method::DELETE, "v1/ns/instance"),
            (Self::V3, Action::Register | Action::Renew) => (Method::POST, "v3/client/ns/instance"),
            (Self::V3, Action::Deregister) => (Method::DELETE, "v3/client/ns/instance"),
        }
    }

    fn login_path(self) -> &'static str {
        match self {
            Self::V1 => "v1/auth/login",
            Self::V3 => "v3/auth/user/login",
        }
    }

    /// Interprets Nacos's response. Returns false if it says that a heartbeat was for an unknown
    /// instance.
    fn outcome(self, action: Action, response: &Response) -> Result<bool> {
        // Some other implementations of the API also respond to a heartbeat with a plain `ok`.
        if self == Self::V1 && response.require(StatusCode::OK, "ok").is_ok() {
            return Ok(true);
        }
        let json = response.json()?;
        match (self, action, json["code"].as_u64()) {
            (Self::V1, Action::Renew, Some(V1_RENEWED)) => Ok(true),
            (Self::V3, _, Some(V3_SUCCESS)) if json["data"] == "ok" => Ok(true),
            (Self::V1, Action::Renew, Some(V1_UNKNOWN_INSTANCE))
            | (Self::V3, Action::Renew, Some(V3_UNKNOWN_INSTANCE)) => Ok(false),
            _ => Err(response.foreign()),
        }
    }
}

pub(super) struct Nacos {
    remote: Remote,
    /// Whether the last successful request used version 1 of Nacos's API.
    prefers_v1: AtomicBool,
}

impl Nacos {
    pub(super) fn new(remote: Remote) -> Self {
        let prefers_v1 = AtomicBool::new(false);
        Self { remote, prefers_v1 }
    }

    async fn send(&self, method: Method, path: &str, body: String) -> Result<Response> {
        let call = Call {
            method,
            path: &self.remote.in_context(path),
            authorization: None,
            content_type: "application/x-www-form-urlencoded",
            body,
        };
        self.remote.call(&call).await
    }

    async fn log_in(&self, api: Api, user: &str, password: &str) -> Result<String> {
        let form = [("username", user), ("password", password)];
        let form = Serializer::new(String::new()).extend_pairs(form).finish();
        let response = self.send(Method::POST, api.login_path(), form).await?;
        let json = response.json()?;
        let token = json["accessToken"].as_str();
        Ok(token.ok_or("it returned no accessToken")?.to_owned())
    }

    fn query(&self, api: Api, action: Action, own: &Address) -> String {
        // Default to the names under which Seata's own server registers.
        let group = self.remote.parameter("group", "SEATA_GROUP");
        let application = self.remote.parameter("application", "seata-server");
        let service = match api {
            Api::V1 => format!("{group}@@{application}"),
            Api::V3 => application.to_owned(),
        };
        let mut query = Serializer::new(String::new());
        query.extend_pairs([
            ("serviceName", &*service),
            ("groupName", group),
            ("namespaceId", self.remote.parameter("namespace", "public")),
            ("clusterName", self.remote.parameter("cluster", "default")),
            ("ip", &own.host),
            ("port", &own.port.to_string()),
            ("ephemeral", "true"),
        ]);
        if (api, action) == (Api::V3, Action::Renew) {
            query.append_pair("heartBeat", "true");
        }
        let token = self.remote.token.lock();
        query.extend_pairs(token.iter().map(|token| ("accessToken", token)));
        query.finish()
    }

    /// Sends a request, and logs in if the token is missing or has expired.
    async fn call(&self, api: Api, action: Action, own: &Address) -> Result<bool> {
        let send = async || {
            let (method, path) = api.route(action);
            let path = format!("{path}?{}", self.query(api, action, own));
            self.send(method, &path, String::new()).await
        };
        let mut response = send().await?;
        if matches!(response.0, StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED)
            && let Some((user, password)) = self.remote.login()?
        {
            let token = self.log_in(api, user, &password).await;
            let token = token.map_err(|error| format!("the login as {user:?} failed: {error}"))?;
            *self.remote.token.lock() = Some(token);
            response = send().await?;
        }
        api.outcome(action, &response)
    }

    /// Sends a request with the version of Nacos's API that last worked, and tries the other
    /// version after any failure. A missing API shows as 404, 410, 500 or 501, or as whatever a
    /// gateway makes of it, and the server may be upgraded at any time.
    async fn call_either(&self, action: Action, own: &Address) -> Result<bool> {
        let order = if self.prefers_v1.load(Relaxed) {
            [Api::V1, Api::V3]
        } else {
            [Api::V3, Api::V1]
        };
        let (mut v1, mut v3) = (String::new(), String::new());
        for api in order {
            match (self.call(api, action, own).await, api) {
                (Ok(is_known), _) => {
                    self.prefers_v1.store(api == Api::V1, Relaxed);
                    return Ok(is_known);
                }
                (Err(error), Api::V1) => v1 = error.to_string(),
                (Err(error), Api::V3) => v3 = error.to_string(),
            }
        }
        // Log in again next time, because a gateway may not pass on that the token has expired.
        *self.remote.token.lock() = None;
        Err(if v1 == v3 {
            v1.into()
        } else {
            format!("with version 3 of its API, {v3}; with version 1, {v1}").into()
        })
    }
}

impl Registry for Nacos {
    fn remote(&self) -> &Remote {
        &self.remote
    }

    async fn register(&self, own: &Address) -> Result<String> {
        self.call_either(Action::Register, own).await?;
        Ok(String::new())
    }

    async fn renew(&self, own: &Address, _: &str) -> Result<bool> {
        self.call_either(Action::Renew, own).await
    }

    async fn deregister(&self, own: &Address, _: &str) -> Result {
        self.call_either(Action::Deregister, own).await.map(drop)
    }
}
