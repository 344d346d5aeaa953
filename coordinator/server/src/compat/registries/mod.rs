//! Registers the Seata and DTM listeners where their clients look for them.
//!
//! Each registry has its own task, so one that is down delays nothing else.

mod address;
pub(crate) mod etcd;
mod eureka;
mod nacos;
mod remote;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use tokio::time::{sleep, timeout};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};
use tower::BoxError;

use self::{address::Address, etcd::Etcd, eureka::Eureka, nacos::Nacos, remote::Remote};
use crate::{
    Error, ServerConfig,
    config::settings::setting,
    dispatch::callbacks::trust::reason,
    limits::{REGISTRY_HEARTBEAT, REGISTRY_TIMEOUT},
    telemetry::metrics::Metrics,
};

type Result<T = (), E = BoxError> = std::result::Result<T, E>;

/// A service registry in which a record lasts as long as it receives heartbeats.
trait Registry: Send + Sync + 'static {
    fn remote(&self) -> &Remote;
    /// Registers the address, and returns the id of the record.
    fn register(&self, own: &Address) -> impl Future<Output = Result<String>> + Send;
    /// Sends a heartbeat. Returns false if the registry has lost the record.
    fn renew(&self, own: &Address, id: &str) -> impl Future<Output = Result<bool>> + Send;
    fn deregister(&self, own: &Address, id: &str) -> impl Future<Output = Result> + Send;
}

/// The settings `seata_registry` and `dtm_registry`.
#[derive(Default)]
pub(crate) struct Registries {
    nacos: Vec<Arc<Nacos>>,
    eureka: Vec<Arc<Eureka>>,
    pub(crate) etcd: Vec<Arc<Etcd>>,
}

impl Registries {
    pub(crate) fn read(config: &ServerConfig) -> Result<Self, Error> {
        let mut all = Self::default();
        let seata = config
            .seata_registry
            .iter()
            .map(|url| ("seata_registry", url));
        for (key, url) in seata.chain(config.dtm_registry.iter().map(|url| ("dtm_registry", url))) {
            // A password may contain any character, so only the scheme of a URL with an `@` is
            // shown.
            let shown = if url.contains('@') {
                format!("{}:…", url.split([':', '@']).next().unwrap_or_default())
            } else {
                url.split('?').next().unwrap_or_default().to_owned()
            };
            let added = all.add(config, key, url);
            added.map_err(|reason| setting(key, &shown, reason))?;
        }
        Ok(all)
    }

    fn add(&mut self, config: &ServerConfig, key: &str, url: &str) -> Result<(), String> {
        let remote = |parameters| Remote::read(url, parameters, config.saga_callback_ca.as_deref());
        let seata =
            |parameters| remote(parameters)?.announcing("seata_listen", config.seata_listen);
        match (key, url.split([':', '+']).next().unwrap_or_default()) {
            ("seata_registry", "nacos") => self
                .nacos
                .push(Nacos::new(seata(nacos::PARAMETERS)?).into()),
            ("seata_registry", "eureka") => {
                self.eureka.push(Eureka(seata(eureka::PARAMETERS)?).into());
            }
            ("dtm_registry", "etcd") => {
                let mut remote = remote(&[])?;
                if !remote.path.is_empty() {
                    let listener = config.dtm_grpc_listen.or(config.dtm_listen);
                    remote = remote.announcing("dtm_grpc_listen", listener)?;
                }
                self.etcd.push(Etcd::new(remote).into());
            }
            ("seata_registry", _) => return Err("it must begin with nacos:// or eureka://".into()),
            _ => return Err("it must begin with etcd://".into()),
        }
        Ok(())
    }

    pub(crate) fn register(&self, metrics: &Arc<Metrics>) -> Registration {
        let (tasks, leave, abort) = Default::default();
        let registration = Registration {
            tasks,
            leave,
            abort: CancellationToken::drop_guard(abort),
        };
        registration.keep(&self.nacos, metrics);
        registration.keep(&self.eureka, metrics);
        registration.keep(&self.etcd, metrics);
        registration
    }
}

/// Keeps the registry records alive. If this is dropped, the records expire.
pub(crate) struct Registration {
    tasks: TaskTracker,
    leave: CancellationToken,
    abort: DropGuard,
}

impl Registration {
    fn keep<R: Registry>(&self, registries: &[Arc<R>], metrics: &Arc<Metrics>) {
        for registry in registries.iter().filter(|one| one.remote().announces()) {
            let kept = stay_registered(
                Arc::clone(registry),
                Arc::clone(metrics),
                self.leave.clone(),
            );
            let abort = self.abort.token().clone();
            self.tasks.spawn(abort.run_until_cancelled_owned(kept));
        }
    }

    /// Removes the records, so that clients stop choosing this daemon.
    pub(crate) async fn end(&self) {
        self.leave.cancel();
        self.tasks.close();
        if timeout(REGISTRY_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!("a registry did not respond in time; its record will expire");
        }
    }
}

async fn stay_registered<R: Registry>(
    registry: Arc<R>,
    metrics: Arc<Metrics>,
    leave: CancellationToken,
) {
    let (name, mut record, mut problem) = (registry.remote().name(), None, None);
    while !leave.is_cancelled() {
        let now = heartbeat_in_either_context(&*registry, &mut record)
            .await
            .err()
            .map(|error| reason(&*error));
        match &now {
            Some(reason) if now != problem => {
                tracing::warn!(registry = name, reason, "cannot register; will retry");
            }
            None if problem.is_some() => {
                tracing::info!(registry = name, "the registry works again")
            }
            _ => {}
        }
        if now.is_some() {
            metrics.registration_failures.add();
        }
        problem = now;
        leave.run_until_cancelled(sleep(REGISTRY_HEARTBEAT)).await;
    }
    if let Some((own, id)) = record
        && let Err(error) = registry.deregister(&own, &id).await
    {
        let reason = reason(&*error);
        tracing::warn!(
            registry = name,
            reason,
            "cannot deregister; the record will expire"
        );
    }
}

/// A URL that ends in a lone slash names a server without a context path. Since such a slash is also
/// written out of habit, the default context path is tried as well, and the one that works is kept.
async fn heartbeat_in_either_context(
    registry: &impl Registry,
    record: &mut Option<(Address, String)>,
) -> Result {
    let remote = registry.remote();
    let Some(is_at_root) = &remote.is_at_root else {
        return heartbeat(registry, record).await;
    };
    let mut reasons = Vec::new();
    for _ in 0..2 {
        let Err(error) = heartbeat(registry, record).await else {
            return Ok(());
        };
        reasons.push(format!(
            "at /{}, {}",
            remote.in_context(""),
            reason(&*error)
        ));
        is_at_root.fetch_not(Relaxed);
    }
    Err(reasons.join("; ").into())
}

async fn heartbeat(registry: &impl Registry, record: &mut Option<(Address, String)>) -> Result {
    if let Some((own, id)) = record
        && registry.renew(own, id).await?
    {
        return Ok(());
    }
    let own = registry.remote().own_address().await?;
    let id = registry.register(&own).await?;
    tracing::info!(registry = registry.remote().name(), address = %own, "registered");
    *record = Some((own, id));
    Ok(())
}
