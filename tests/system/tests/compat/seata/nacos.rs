//! Tests registration with each generation of Nacos. Its server is in no package registry, so these
//! tests use a model of its HTTP API.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex},
};

use accede_tests::eventually;
use anyhow::{Result, ensure};
use axum::{
    Router,
    http::{Method, StatusCode, Uri},
};
use reqwest::Url;
use serde_json::json;
use tokio::net::TcpListener;

use crate::{SOON, fixture::Fixture};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Version {
    /// Nacos 2, which has only version 1 of the HTTP API.
    V2,
    /// Nacos 3.1, in which version 1 of the HTTP API is disabled, including its login.
    V3_1,
    /// Nacos 3.2, which keeps only the login from version 1 of the HTTP API.
    V3_2,
    /// Not Nacos: a server that responds to everything with success.
    Foreign,
}

struct Nacos {
    version: Version,
    token: u32,
    instances: BTreeSet<String>,
    registrations: usize,
    heartbeats: usize,
}

impl Nacos {
    fn respond(&mut self, method: &Method, uri: &Uri, body: &str) -> (StatusCode, String) {
        let url = Url::parse(&format!("http://nacos{uri}&{body}").replacen("login&", "login?", 1));
        let url = url.unwrap();
        let form: HashMap<_, _> = url.query_pairs().collect();
        let get = |name: &str| form.get(name).map_or("", |value| &**value);
        let path = uri.path().trim_start_matches("/nacos/");
        let (is_v1, is_login) = (path.starts_with("v1/"), path.ends_with("/login"));
        let refuse = |status| (status, String::new());
        match (self.version, is_v1) {
            (Version::Foreign, _) => return (StatusCode::OK, json!({"code": 0}).to_string()),
            (Version::V2, false) => return refuse(StatusCode::NOT_FOUND),
            (Version::V3_1, true) => return refuse(StatusCode::GONE),
            (Version::V3_2, true) if !is_login => return refuse(StatusCode::NOT_FOUND),
            _ => {}
        }
        let token = self.token.to_string();
        let is_allowed = if is_login {
            (get("username"), get("password")) == ("ann", "a+b&c")
        } else {
            get("accessToken") == token
        };
        if !is_allowed {
            return refuse(StatusCode::FORBIDDEN);
        }
        // Version 3 would treat a group prefix in the service's name as part of that name.
        let service = if is_v1 {
            get("serviceName").to_owned()
        } else {
            format!("{}@@{}", get("groupName"), get("serviceName"))
        };
        let place = ["namespaceId", "clusterName", "ip", "port"].map(get);
        let instance = format!("{service} {}", place.join(" "));
        let ok = if is_v1 {
            "ok".to_owned()
        } else {
            json!({"code": 0, "message": "success", "data": "ok"}).to_string()
        };
        let body = match (method.as_str(), path, get("heartBeat")) {
            ("POST", "v1/auth/login" | "v3/auth/user/login", _) => {
                json!({"accessToken": token}).to_string()
            }
            ("PUT", "v1/ns/instance/beat", _) | ("POST", "v3/client/ns/instance", "true") => {
                self.heartbeats += 1;
                match (self.instances.contains(&instance), is_v1) {
                    (true, true) => json!({"code": 10_200}).to_string(),
                    (false, true) => json!({"code": 20_404}).to_string(),
                    (true, false) => ok,
                    (false, false) => json!({"code": 21_003, "data": null}).to_string(),
                }
            }
            ("POST", "v1/ns/instance" | "v3/client/ns/instance", _) => {
                self.registrations += 1;
                self.instances.insert(instance);
                ok
            }
            ("DELETE", "v1/ns/instance" | "v3/client/ns/instance", _) => {
                self.instances.remove(&instance);
                ok
            }
            _ => return refuse(StatusCode::NOT_FOUND),
        };
        (StatusCode::OK, body)
    }
}

/// Returns the server's state and its address.
async fn start(version: Version) -> Result<(Arc<Mutex<Nacos>>, String)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let nacos = Arc::new(Mutex::new(Nacos {
        version,
        token: 1,
        instances: BTreeSet::new(),
        registrations: 0,
        heartbeats: 0,
    }));
    let shared = Arc::clone(&nacos);
    let respond = async move |method: Method, uri: Uri, body: String| {
        shared.lock().unwrap().respond(&method, &uri, &body)
    };
    tokio::spawn(axum::serve(listener, Router::new().fallback(respond)).into_future());
    Ok((nacos, address))
}

#[tokio::test]
async fn registration_survives_deletion_token_expiry_and_upgrade_in_each_version() -> Result<()> {
    use Version::{Foreign, V2, V3_1, V3_2};
    let mut fixture = Fixture::new().await?;
    let file = fixture.folder.path().join("password");
    std::fs::write(&file, "a+b&c")?;
    let (mut servers, mut urls) = (Vec::new(), Vec::new());
    for (before, after) in [
        (V2, V2),
        (V3_1, V3_1),
        (V3_2, V3_2),
        (V2, V3_2),
        (V2, Foreign),
    ] {
        let (nacos, address) = start(before).await?;
        servers.push((nacos, after));
        urls.push(format!(
            "nacos://{address}?namespace=prod&group=TX&cluster=east&address=accede-1:8091\
             &username=ann&password_file={}",
            file.display()
        ));
    }
    fixture
        .restart_with(&[["--seata-registry", &urls.join(" ")]])
        .await?;
    let expected = BTreeSet::from(["TX@@seata-server prod east accede-1 8091".to_owned()]);
    for (nacos, after) in &servers {
        eventually("a heartbeat arrives", SOON, async || {
            (nacos.lock().unwrap().heartbeats > 0).then_some(())
        })
        .await?;
        let mut nacos = nacos.lock().unwrap();
        ensure!(nacos.instances == expected && nacos.registrations == 1);
        nacos.instances.clear();
        nacos.token += 1;
        nacos.version = *after;
    }
    servers.retain(|(_, after)| *after != Foreign);
    for (nacos, after) in &servers {
        eventually(
            &format!("the record returns in {after:?}"),
            SOON,
            async || (nacos.lock().unwrap().instances == expected).then_some(()),
        )
        .await?;
    }
    fixture
        .until_logged("not the registry's response", 1)
        .await?;
    let log = fixture.daemon.as_ref().unwrap().output();
    ensure!(log.matches("cannot register").count() == 1, "{log}");
    fixture.stop().await?;
    for (nacos, after) in &servers {
        ensure!(nacos.lock().unwrap().instances.is_empty(), "{after:?}");
    }
    Ok(())
}
