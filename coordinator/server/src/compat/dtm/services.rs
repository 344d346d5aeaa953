//! Finds the addresses behind the URL of a DTM branch, and checks them against the allowlist.

use std::{collections::HashMap, sync::Arc};

use accede_core::limits::MAX_URL_BYTES;
use accede_dtm::{Error, Service, Target};
use parking_lot::Mutex;
use tower::BoxError;
use url::Url;

use crate::{
    compat::registries::etcd::{Etcd, Name},
    context::ServerContext,
    limits::DTM_URLS_KNOWN,
};

/// The `dtm_services` setting, and a cache of the URLs that passed the allowlist.
pub(crate) struct Services {
    mapped: Vec<(String, String)>,
    allowed: Mutex<HashMap<String, Arc<Url>>>,
}

/// The addresses at which a branch is called.
pub(super) enum Destination<'a> {
    One(Arc<Url>),
    Several(Vec<Arc<Url>>),
    /// A service in etcd, whose instances are looked up for each call.
    Registered((&'a Etcd, Name<'a>)),
}

impl Services {
    /// Parses entries of the form `PREFIX=HOST:PORT,…`.
    pub(crate) fn read(entries: &[String]) -> Result<Self, String> {
        let entry = |text: &String| {
            let (prefix, hosts) = text.rsplit_once('=').unwrap_or_default();
            if prefix.contains("://") && hosts.split(',').all(has_port) {
                Ok((prefix.trim_end_matches('/').to_owned(), hosts.to_owned()))
            } else {
                Err(format!(
                    "{:?} is not of the form SCHEME://NAME=HOST:PORT,HOST:PORT",
                    accede_proto::secret::redact(text)
                ))
            }
        };
        let mut mapped: Vec<_> = entries.iter().map(entry).collect::<Result<_, _>>()?;
        mapped.sort_by_key(|(prefix, _)| std::cmp::Reverse(prefix.len()));
        let allowed = Mutex::default();
        Ok(Self { mapped, allowed })
    }

    /// Returns the hosts that the `dtm_services` setting gives for a service name, by the longest
    /// matching prefix. Only whole names match, so `stock` does not match `stock-v2`.
    fn hosts_of(&self, name: &str) -> Option<&str> {
        self.mapped.iter().find_map(|(prefix, hosts)| {
            let rest = name.strip_prefix(prefix)?;
            (rest.is_empty() || rest.starts_with(['/', '?', '&'])).then_some(&**hosts)
        })
    }
}

fn has_port(host: &str) -> bool {
    let (name, port) = host.rsplit_once(':').unwrap_or_default();
    !name.is_empty() && port.parse::<u16>().is_ok()
}

impl ServerContext {
    /// Resolves a DTM branch's URL to the addresses to call. Refuses a URL that is not in the
    /// allowlist, or whose service name is unknown.
    pub(super) fn dtm_target<'a>(
        &'a self,
        url: &'a str,
    ) -> Result<(Target<'a>, Destination<'a>), Error> {
        let target = Target::of(url)?;
        let place = match target {
            Target::Http { base, .. } => self.allowed_url(base).map(Destination::One),
            Target::Grpc { place, .. } => self.destination_of(place),
        };
        let place = place.map_err(|why| Error::Invalid(format!("a branch {why}")))?;
        Ok((target, place))
    }

    fn destination_of<'a>(&'a self, name: &'a str) -> Result<Destination<'a>, String> {
        let mapped = self.dtm_services.hosts_of(name).map(Service::Hosts);
        let (etcd, lookup) = match mapped.unwrap_or_else(|| Service::of(name)) {
            Service::Hosts(host) if !host.contains(',') => {
                return self.allowed_host(host).map(Destination::One);
            }
            Service::Hosts(hosts) => {
                let all = hosts.split(',').map(|host| self.allowed_host(host));
                return all.collect::<Result<_, _>>().map(Destination::Several);
            }
            Service::GoZero { hosts, key } => {
                let mut all = self.registries.etcd.iter();
                (all.find(|etcd| etcd.is_among(hosts)), Name::GoZero(key))
            }
            Service::Kratos(name) => (self.registries.etcd.first(), Name::Kratos(name)),
            Service::Other => (None, Name::Kratos(name)),
        };
        let unknown = || {
            format!(
                "names the service {:?}, which is in no registry that the coordinator knows; add \
                 its etcd to the dtm_registry setting, or map the name to hosts in dtm_services",
                Target::shown(name)
            )
        };
        Ok(Destination::Registered((
            &**etcd.ok_or_else(unknown)?,
            lookup,
        )))
    }

    /// Looks up a service's instances in etcd, and returns those that the allowlist permits.
    pub(super) async fn instances_of(
        &self,
        (etcd, name): (&Etcd, Name<'_>),
    ) -> Result<Vec<Arc<Url>>, BoxError> {
        let (mut allowed, mut why) = (Vec::new(), None);
        for host in etcd.instances(name).await?.iter() {
            match self.allowed_host(host) {
                Ok(url) => allowed.push(url),
                Err(refused) => why = Some(format!("its instance in etcd {refused}")),
            }
        }
        if allowed.is_empty() {
            return Err(why
                .as_deref()
                .unwrap_or("no instance is registered in etcd")
                .into());
        }
        Ok(allowed)
    }

    /// Checks a gRPC host against the allowlist. TLS is used if the host is allowed only with TLS.
    fn allowed_host(&self, host: &str) -> Result<Arc<Url>, String> {
        let with = |scheme| self.allowed_url(&format!("{scheme}://{host}"));
        with("grpc").or_else(|why| with("grpcs").or(Err(why)))
    }

    /// Parses and checks a URL. The result is cached, because every transaction brings the same few
    /// URLs.
    fn allowed_url(&self, text: &str) -> Result<Arc<Url>, String> {
        let mut known = self.dtm_services.allowed.lock();
        if let Some(url) = known.get(text) {
            return Ok(Arc::clone(url));
        }
        let url = Arc::new(self.callbacks.allowed.check(text)?);
        if known.len() >= DTM_URLS_KNOWN {
            known.clear();
        }
        if text.len() <= MAX_URL_BYTES {
            known.insert(text.to_owned(), Arc::clone(&url));
        }
        Ok(url)
    }
}
