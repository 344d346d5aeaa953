//! Parses the clients file. Each line has a name, roles and optional token hashes:
//!
//! ```text
//! stock   decide serve=stock-db,stock.*
//! grafana view sha256:9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08
//! ```

use std::{collections::BTreeMap, sync::Arc};

use sha2::{Digest as _, Sha256};
use tokio_util::sync::CancellationToken;

use super::PeerCertificate;
use crate::{Error, MemberName, ServerConfig, config::settings::setting};

/// A right that a role in the clients file grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Right {
    /// Begin, commit and roll back transactions.
    Decide,
    /// The right to act as an agent: to register and finish branches.
    Serve,
    /// What a called service needs. No role has this name; either of the two grants it.
    DecideOrServe,
    /// Read lists and metrics.
    View,
    /// Repair transactions, change members and take backups. Includes `Decide` and `View`.
    Operate,
}

impl Right {
    const ALL: [Self; 4] = [Self::Decide, Self::Serve, Self::View, Self::Operate];

    pub(super) fn role(self) -> &'static str {
        match self {
            Self::Decide | Self::DecideOrServe => "decide",
            Self::Serve => "serve",
            Self::View => "view",
            Self::Operate => "operate",
        }
    }
}

#[derive(Default)]
pub(super) struct Client {
    pub(super) name: String,
    rights: Vec<Right>,
    /// The resources that the client may act as an agent for: exact names, or prefixes followed by
    /// `*`.
    resources: Vec<String>,
    /// The hashes of the client's tokens. If there are none, the client is identified by a
    /// certificate for its name.
    hashes: Vec<String>,
    /// Canceled when the client's line in the clients file changes or is removed, which ends its
    /// sessions.
    pub(super) revoked: CancellationToken,
}

impl Client {
    /// Parses one line of the clients file. Errors never quote the line, because it may contain a
    /// misplaced token.
    fn read(line: &str) -> Result<Self, String> {
        let mut words = line.split_whitespace();
        let name = words.next().unwrap_or_default().to_owned();
        if name.parse::<MemberName>().is_err() {
            return Err("it must begin with a name of letters, digits, dashes and dots".to_owned());
        }
        let mut client = Self {
            name,
            ..Self::default()
        };
        for (number, word) in (2..).zip(words) {
            let is_hash =
                |hex: &&str| hex.len() == 64 && hex.bytes().all(|b| b.is_ascii_hexdigit());
            let resources = word
                .strip_prefix("serve=")
                .or((word == "serve").then_some("*"));
            if let Some(hash) = word.strip_prefix("sha256:").filter(is_hash) {
                client.hashes.push(hash.to_ascii_lowercase());
            } else if let Some(names) = resources {
                client.rights.push(Right::Serve);
                client.resources.extend(names.split(',').map(str::to_owned));
            } else if let Some(right) = Right::ALL.into_iter().find(|right| right.role() == word) {
                client.rights.push(right);
            } else {
                return Err(format!(
                    "word {number} is neither a role (decide, serve, serve=NAME,NAME, view, operate) \
                     nor sha256: with 64 hexadecimal digits"
                ));
            }
        }
        if client.rights.is_empty() {
            Err("a role must follow the name: decide, serve, view or operate".to_owned())
        } else {
            Ok(client)
        }
    }

    pub(super) fn may(&self, right: Right) -> bool {
        if right == Right::DecideOrServe {
            return self.may(Right::Decide) || self.may(Right::Serve);
        }
        self.rights.contains(&right)
            || (right != Right::Serve && self.rights.contains(&Right::Operate))
    }

    pub(super) fn serves(&self, resource: &str) -> bool {
        self.resources
            .iter()
            .any(|name| match name.strip_suffix('*') {
                Some(beginning) => resource.starts_with(beginning),
                None => resource == name,
            })
    }

    fn is_like(&self, other: &Self) -> bool {
        (&self.rights, &self.resources, &self.hashes)
            == (&other.rights, &other.resources, &other.hashes)
    }
}

pub(super) struct Clients(BTreeMap<String, Arc<Client>>);

impl Clients {
    pub(super) fn read(config: &ServerConfig) -> Result<Option<Self>, Error> {
        let Some(file) = &config.clients_file else {
            return Ok(None);
        };
        let clients = config.read_secret(file).and_then(|text| Self::parse(&text));
        clients
            .map(Some)
            .map_err(|why| setting("clients_file", &file.display(), why))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut clients = BTreeMap::new();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.split('#').next().unwrap_or_default();
            if line.trim().is_empty() {
                continue;
            }
            let client = Client::read(line).map_err(|why| format!("line {number}: {why}"))?;
            if clients
                .insert(client.name.clone(), Arc::new(client))
                .is_some()
            {
                return Err(format!(
                    "line {number}: an earlier line has the same name; merge the two lines"
                ));
            }
        }
        // An editor may briefly leave the clients file empty while saving, which must not lock out
        // all clients.
        if clients.is_empty() {
            Err("it lists no clients; add a line such as: admin operate".to_owned())
        } else {
            Ok(Self(clients))
        }
    }

    /// Replaces the list of clients after the clients file was reloaded. Only clients whose lines
    /// are unchanged keep their sessions.
    pub(super) fn replace_by(&mut self, new: Self) {
        for (name, former) in std::mem::replace(&mut self.0, new.0) {
            match self.0.get_mut(&name) {
                Some(client) if client.is_like(&former) => *client = former,
                _ => former.revoked.cancel(),
            }
        }
    }

    pub(super) fn named(&self, name: &str) -> Option<&Arc<Client>> {
        self.0.get(name)
    }

    pub(super) fn with_token(&self, token: &str) -> Option<&Arc<Client>> {
        let hash = hash(token);
        self.0.values().find(|client| client.hashes.contains(&hash))
    }

    pub(super) fn with_certificate(
        &self,
        peer_certificate: &PeerCertificate,
    ) -> Option<&Arc<Client>> {
        self.0
            .values()
            .find(|client| client.hashes.is_empty() && peer_certificate.is_valid_for(&client.name))
    }
}

fn hash(token: &str) -> String {
    hex::encode(Sha256::digest(token))
}

/// Builds the line of the clients file for a client with this token.
///
/// # Errors
/// The name or a role is invalid.
pub fn line_with_token(name: &str, roles: &[String], token: &str) -> Result<String, String> {
    let line = format!("{name} {} sha256:{}", roles.join(" "), hash(token));
    Client::read(&line).map(|_| line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_grant_their_rights_and_resources() {
        let clients =
            Clients::parse("# shop\r\n\r\nstock\tdecide serve=db,stock.* # ours\r\nadmin operate")
                .unwrap();
        let (stock, admin) = (
            clients.named("stock").unwrap(),
            clients.named("admin").unwrap(),
        );
        assert_eq!(
            Right::ALL.map(|right| stock.may(right)),
            [true, true, false, false]
        );
        assert_eq!(
            Right::ALL.map(|right| admin.may(right)),
            [true, false, true, true]
        );
        assert_eq!(
            ["db", "db2", "stock.take", "stock"].map(|name| stock.serves(name)),
            [true, false, true, false]
        );
    }

    #[test]
    fn invalid_line_in_the_clients_file_is_reported_without_quoting_it() {
        for (text, why) in [
            ("a view\nb view secret", "line 2: word 3"),
            ("a view sha256:secret", "word 3"),
            ("secret", "a role must follow"),
            ("secret= view", "a name"),
            ("a view\na decide", "the same name"),
            ("# nobody", "no client"),
        ] {
            let error = Clients::parse(text).err().unwrap();
            assert!(error.contains(why) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn reloading_the_clients_file_ends_only_the_sessions_of_changed_clients() {
        let mut clients = Clients::parse("a view\nb view\nc view").unwrap();
        let before = ["a", "b", "c"].map(|name| Arc::clone(clients.named(name).unwrap()));
        let revoked = || {
            before
                .each_ref()
                .map(|client| client.revoked.is_cancelled())
        };
        clients.replace_by(Clients::parse("b decide\na  view").unwrap());
        assert_eq!(revoked(), [false, true, true]);
        clients.replace_by(Clients::parse("b decide").unwrap());
        assert_eq!(revoked(), [true; 3]);
    }
}
