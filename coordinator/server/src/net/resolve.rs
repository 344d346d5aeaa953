//! Resolves host names, with at most one lookup per name at a time.
//!
//! The system's resolver cannot be canceled. A lookup keeps its thread and its socket after the caller
//! has given up, so retries against a silent name server would pile up.

use std::{
    collections::HashMap,
    io,
    net::{SocketAddr, ToSocketAddrs as _},
    sync::{Arc, LazyLock},
};

use parking_lot::Mutex;
use tokio::{net::TcpStream, sync::Semaphore, task::spawn_blocking, time::Instant};

use crate::clock;

/// When a name's last lookup ended, and its result. It is locked during a lookup.
type Last = tokio::sync::Mutex<Option<(Instant, Result<Vec<SocketAddr>, String>)>>;

/// Only names from the settings and the cluster's membership are resolved, which bounds this map.
static NAMES: LazyLock<Mutex<HashMap<String, Arc<Last>>>> = LazyLock::new(Mutex::default);

/// Returns a host's addresses. A lookup holds a permit of `limit` for as long as it runs.
pub(crate) async fn lookup(
    host: &str,
    port: u16,
    limit: Option<&'static Semaphore>,
) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let asked = clock::now();
    let last = Arc::clone(NAMES.lock().entry(host.to_owned()).or_default());
    let mut last = last.lock_owned().await;
    let found = match last.clone() {
        Some((ended, found)) if ended > asked => found,
        _ => {
            let permit = match limit {
                Some(limit) => limit.acquire().await.ok(),
                None => None,
            };
            let host = host.to_owned();
            spawn_blocking(move || {
                let found = match (host, 0).to_socket_addrs() {
                    Ok(all) => Ok(all.collect()),
                    Err(error) => Err(error.to_string()),
                };
                *last = Some((clock::now(), found.clone()));
                drop(permit);
                found
            })
            .await?
        }
    };
    let mut found = found.map_err(io::Error::other)?;
    for address in &mut found {
        address.set_port(port);
    }
    Ok(found)
}

/// Connects to another member. Its DNS lookup bypasses the limit on concurrent lookups, so it never
/// waits behind those for callbacks.
pub(crate) async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let addresses = lookup(host, port, None).await?;
    TcpStream::connect(&addresses[..]).await
}
