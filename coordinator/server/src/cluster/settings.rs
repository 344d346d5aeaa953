//! Derives and validates the cluster configuration from the settings.

use std::net::SocketAddr;

use accede_log::cluster::MemberConfig;
use sha2::{Digest as _, Sha256};

use super::name::MemberName;
use crate::{Error, ServerConfig, config::settings::setting};

impl ServerConfig {
    pub(crate) fn check_cluster(&self) -> Result<(), Error> {
        let Some(name) = self.member_name()? else {
            return Ok(());
        };
        let address = self.peer_address(&name);
        if !address.ip().is_loopback() && !self.insecure && self.tls_ca.is_none() {
            let reason = "on a non-loopback address, members need tls_certificate, tls_key and tls_ca; \
             `accede tls create` creates them";
            return Err(setting("peer_listen", &address, reason.to_owned()));
        }
        if address == self.listen {
            let reason = "that is the client port; write member names without a port, or with a \
                 different one";
            return Err(setting("name", &name, reason.to_owned()));
        }
        self.member(&name, self.listen.port()).map(drop)
    }

    /// This member's name, or `None` on a single node.
    pub(crate) fn member_name(&self) -> Result<Option<MemberName>, Error> {
        let name = (!self.members.is_empty()).then(|| self.name.parse());
        name.transpose()
            .map_err(|why| setting("name", &self.name, why))
    }

    pub(super) fn peer_address(&self, name: &MemberName) -> SocketAddr {
        self.peer_listen
            .unwrap_or(SocketAddr::new(self.listen.ip(), name.port))
    }

    pub(super) fn member(
        &self,
        name: &MemberName,
        client_port: u16,
    ) -> Result<MemberConfig, Error> {
        let members = self.member_names()?;
        if !members.contains(&name.to_string()) {
            let reason = format!("it must be one of the members: {}", members.join(", "));
            return Err(setting("name", &self.name, reason));
        }
        let place = match &self.advertise {
            None => name.with_port(client_port),
            Some(given) => {
                let place: MemberName = given
                    .parse()
                    .map_err(|why| setting("advertise", given, why))?;
                let has_port = given.ends_with(&format!(":{}", place.port));
                place.with_port(if has_port { place.port } else { client_port })
            }
        };
        let scheme = self.tls_certificate.as_ref().map_or("http", |_| "https");
        let shared = format!(
            "{} {} {} | {}",
            self.retention.as_millis(),
            self.retention_transactions,
            self.saga_callbacks.join(" "),
            self.saga_callbacks_strict.join(" ")
        );
        Ok(MemberConfig {
            name: name.to_string(),
            members,
            address: format!("{scheme}://{place}"),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            level: accede_core::codec::LEVEL,
            settings: Sha256::digest(shared)
                .first_chunk()
                .copied()
                .map_or(0, u64::from_le_bytes),
        })
    }

    fn member_names(&self) -> Result<Vec<String>, Error> {
        let wrong = |reason| setting("members", &self.members.join(" "), reason);
        let names = self
            .members
            .iter()
            .map(|name| Ok(name.parse::<MemberName>()?.to_string()));
        let mut names: Vec<String> = names.collect::<Result<_, String>>().map_err(wrong)?;
        names.sort();
        if let Some(twice) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(wrong(format!("{} is listed twice", twice[0])));
        }
        if ![3, 5].contains(&names.len()) {
            return Err(wrong(
                "list 3 or 5 members, including this one, or none; an even number tolerates \
                 no more failures than the odd number below it"
                    .to_owned(),
            ));
        }
        Ok(names)
    }
}
