//! Parses a database's URL, without letting any part of its password into an error or the log.

mod options;
#[cfg(test)]
mod tests;
mod tls;

use std::{fmt, net::IpAddr, path::PathBuf, str::FromStr};

use accede_proto::secret::{HOW_TO_ENCODE, is_ambiguous};
use percent_encoding::percent_decode_str;
use sqlx::{mysql::MySqlConnectOptions, postgres::PgConnectOptions};
use url::Url;

pub use self::tls::{Authorities, TlsMode};
pub(crate) use self::{options::Options, tls::Tls};
use crate::{Driver as _, password::Password};

/// The protocol of a database server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// PostgreSQL.
    Postgres,
    /// MySQL or MariaDB.
    MySql,
}

/// A database's URL. It is displayed and debug-printed without its password and options.
#[derive(Clone)]
pub struct DatabaseUrl {
    pub(crate) kind: Kind,
    /// The URL without the password and without the options that this crate handles itself.
    pub(crate) for_sqlx: Url,
    pub(crate) target: Target,
    /// The IP address that is dialed in place of the host.
    pub(crate) hostaddr: Option<String>,
    pub(crate) password: Password,
    pub(crate) tls: Tls,
    warnings: Vec<String>,
}

/// Where a driver's options lead.
#[derive(Clone)]
pub struct Target {
    pub(crate) user: String,
    pub(crate) socket: Option<PathBuf>,
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) database: Option<String>,
}

impl Target {
    pub(crate) fn server(&self) -> String {
        match &self.socket {
            Some(socket) => format!("{}:{}", socket.display(), self.port),
            None => format!("{}:{}", self.host, self.port),
        }
    }

    /// `hostaddr` replaces the host, because it can lead to another server of the same name.
    pub(crate) fn address(mut self, hostaddr: Option<String>) -> String {
        self.host = hostaddr.unwrap_or(self.host);
        format!("{}/{}", self.server(), self.database_or_user())
    }

    /// PostgreSQL takes the user's name if no database is given.
    pub(crate) fn database_or_user(&self) -> &str {
        self.database.as_ref().unwrap_or(&self.user)
    }
}

impl DatabaseUrl {
    /// The server's protocol.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// The user who logs in.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.target.user
    }

    /// The database's name, if the URL has one.
    #[must_use]
    pub fn database(&self) -> Option<&str> {
        self.target.database.as_deref()
    }

    /// The host that the server's certificate must name.
    #[must_use]
    pub fn certified_host(&self) -> String {
        self.or_host(last_option(&self.for_sqlx, "tls-sni-servername"))
    }

    /// The host or IP address to dial, and the port.
    #[must_use]
    pub fn tcp_address(&self) -> (String, u16) {
        (self.or_host(self.hostaddr.clone()), self.target.port)
    }

    fn or_host(&self, given: Option<String>) -> String {
        given.unwrap_or_else(|| self.target.host.trim_matches(['[', ']']).to_owned())
    }

    /// The file of the server's Unix socket, unless it is reached over TCP.
    #[must_use]
    pub fn socket(&self) -> Option<PathBuf> {
        let path = self.target.socket.as_ref()?;
        Some(match self.kind {
            Kind::Postgres => path.join(format!(".s.PGSQL.{}", self.target.port)),
            Kind::MySql => path.clone(),
        })
    }

    /// The host or socket with the port, which tell servers apart.
    #[must_use]
    pub fn server(&self) -> String {
        self.target.server()
    }

    /// HOST:PORT/DATABASE, by which the coordinator knows where the database is.
    #[must_use]
    pub fn address(&self) -> String {
        self.target.clone().address(self.hostaddr.clone())
    }

    /// How strictly the connection is protected.
    #[must_use]
    pub fn tls_mode(&self) -> TlsMode {
        self.tls.mode
    }

    /// What the caller should log about the URL, which may be parsed before logging begins.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    fn parse(text: &str, environment: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let (kind, mut url, query) = split(text)?;
        let mut options = Options::read(kind, query, &environment)?;
        let in_login = url.password().map(percent_decode_str);
        let in_login = in_login.map(|password| password.decode_utf8_lossy().into_owned());
        // This fails only for a URL without a host, which has no password either.
        let _ = url.set_password(None);
        url.query_pairs_mut().extend_pairs(&options.for_sqlx);
        let target = match kind {
            Kind::Postgres => PgConnectOptions::without_secrets(&url)?.target(),
            Kind::MySql => MySqlConnectOptions::without_secrets(&url)?.target(),
        };
        // sqlx reads this variable itself, and ignores it unless it is a single address.
        let from_environment = environment("PGHOSTADDR")
            .filter(|address| kind == Kind::Postgres && address.parse::<IpAddr>().is_ok());
        let parsed = Self {
            hostaddr: last_option(&url, "hostaddr").or(from_environment),
            password: Password::of(kind, in_login, &options, &environment)?,
            tls: Tls::of(kind, &target, &mut options, &environment)?,
            kind,
            for_sqlx: url,
            target,
            warnings: options.warnings,
        };
        parsed.secrets()?;
        Ok(parsed)
    }
}

fn last_option(url: &Url, name: &str) -> Option<String> {
    let (_, value) = url
        .query_pairs()
        .filter(|(known, _)| known == name)
        .last()?;
    Some(value.into_owned())
}

/// Splits a URL at its query, unless a parser would misread it.
fn split(text: &str) -> Result<(Kind, Url, &str), String> {
    let kind = match text.split_once("://") {
        Some(("postgres" | "postgresql", _)) => Kind::Postgres,
        Some(("mysql" | "mariadb", _)) => Kind::MySql,
        _ if text.starts_with("jdbc:") => {
            return Err("it is a JDBC URL; remove `jdbc:` from its beginning".to_owned());
        }
        // SQLAlchemy names the driver in the scheme.
        Some((scheme, _)) if scheme.starts_with("postgresql+") => Kind::Postgres,
        Some((scheme, _)) if scheme.starts_with("mysql+") => Kind::MySql,
        _ => return Err("it must begin with postgres:// or mysql://".to_owned()),
    };
    let (place, query) = text.split_once('?').unwrap_or((text, ""));
    // In `user:12?a=b@host`, the password would be taken for a port and an option.
    if is_ambiguous(text) || (place.matches('/').count() == 2 && query.contains('@')) {
        return Err(format!(
            "it has a #, or an @ or & in an unexpected place; {HOW_TO_ENCODE}"
        ));
    }
    let login_and_hosts = place.split('/').nth(2).unwrap_or_default();
    let hosts = login_and_hosts.rsplit('@').next().unwrap_or_default();
    if hosts.contains(',') {
        return Err("it lists several hosts; give one that leads to the primary".to_owned());
    }
    let url = Url::parse(place).map_err(|error| format!("{error}; {HOW_TO_ENCODE}"))?;
    // The server would repeat such a name, and so the password, in its error.
    if url.password().is_none() && url.username().to_ascii_uppercase().contains("%3A") {
        return Err(
            "its user name contains %3A; do not encode the colon before the password".to_owned(),
        );
    }
    Ok((kind, url, query))
}

impl FromStr for DatabaseUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let environment = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        Self::parse(text.trim(), environment)
            .map_err(|why| format!("the database URL is invalid: {why}"))
    }
}

impl fmt::Display for DatabaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.kind {
            Kind::Postgres => "postgres",
            Kind::MySql => "mysql",
        };
        write!(f, "{scheme}://{}@", self.user())?;
        if self.target.socket.is_none() {
            f.write_str(&self.server())?;
        }
        write!(f, "/{}", self.database().unwrap_or_default())
    }
}

impl fmt::Debug for DatabaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_string().fmt(f)
    }
}
