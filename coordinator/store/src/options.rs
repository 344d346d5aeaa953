//! Parses a database's URL, without letting any part of its password into an error or the log.

use std::fmt;
use std::path::Path;

use accede_proto::secret::{HOW_TO_ENCODE, is_ambiguous, is_password};
use sqlx::ConnectOptions;
use sqlx::mysql::MySqlConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use url::Url;

/// The options that both drivers support. Others are removed, because sqlx would log their values
/// or ignore them silently.
const COMMON: &str = "user password sslmode ssl-mode ssl-ca sslcert ssl-cert sslkey ssl-key";
const POSTGRES: &str =
    "host hostaddr port dbname application_name options sslrootcert ssl-root-cert";
const MYSQL: &str = "socket sslca";

const HOW_TO_USE_TLS: &str = "for TLS, write sslmode=require or verify-full on PostgreSQL, or \
    sslmode=required or verify_identity on MySQL, and ssl-ca=FILE if needed";

/// The driver's options. They contain the password, so this type is not `Debug`.
pub(crate) enum Options {
    Postgres(PgConnectOptions),
    MySql(MySqlConnectOptions),
}

/// Returns the options and the names of those that it ignored, or what is wrong with the URL.
pub(crate) fn parse(text: &str) -> Result<(Options, Vec<String>), String> {
    let (is_postgres, own) = match text.split_once("://") {
        Some(("postgres" | "postgresql", _)) => (true, POSTGRES),
        Some(("mysql" | "mariadb", _)) => (false, MYSQL),
        _ if text.starts_with("jdbc:") => {
            return Err("it is a JDBC URL; remove `jdbc:` from its beginning".to_owned());
        }
        _ => return Err("it must begin with postgres:// or mysql://".to_owned()),
    };
    let ambiguous = || format!("it has a #, or an @ or & in an unexpected place; {HOW_TO_ENCODE}");
    let (place, query) = text.split_once('?').unwrap_or((text, ""));
    let login_and_hosts = place.split('/').nth(2).unwrap_or_default();
    // In `user:12?a=b@host`, the password would be taken for a port and an option.
    if is_ambiguous(text) || (place.matches('/').count() == 2 && query.contains('@')) {
        return Err(ambiguous());
    }
    let hosts = login_and_hosts.rsplit('@').next().unwrap_or_default();
    if hosts.contains(',') {
        return Err("it lists several hosts; give one that leads to the primary".to_owned());
    }
    let mut url = Url::parse(place).map_err(|error| format!("{error}; {HOW_TO_ENCODE}"))?;
    // The server would repeat such a name, and so the password, in its error.
    if url.password().is_none() && url.username().to_ascii_uppercase().contains("%3A") {
        return Err(
            "its user name contains %3A; do not encode the colon before the password".to_owned(),
        );
    }
    let (mut ignored, mut follows_password) = (Vec::new(), false);
    // As in libpq, a plus is not a space.
    for (name, value) in url::form_urlencoded::parse(query.replace('+', "%2B").as_bytes()) {
        let mut known = COMMON.split(' ').chain(own.split(' '));
        if known.any(|known| known == name) || (is_postgres && name.starts_with("options[")) {
            let is_file = ["ca", "cert", "key"].iter().any(|end| name.ends_with(end));
            if is_file && !value.contains("-----BEGIN") && !Path::new(&*value).is_file() {
                return Err(format!(
                    "its option {name} must name a file that exists; without a CA file, the \
                     certificates of public authorities are trusted"
                ));
            }
            url.query_pairs_mut().append_pair(&name, &value);
        } else if follows_password {
            return Err(format!(
                "an unsupported option follows the password; remove it, or {HOW_TO_ENCODE}"
            ));
        } else if is_about_tls(&name) {
            // Ignoring it could send the password in plain text.
            return Err(format!(
                "it has the unsupported option {name}; {HOW_TO_USE_TLS}"
            ));
        } else {
            ignored.push(name.to_string());
        }
        follows_password = is_password(&name);
    }
    let options = match is_postgres {
        true => postgres(&url).map(Options::Postgres),
        false => mysql(&url).map(Options::MySql),
    };
    let explain = |error: sqlx::Error| match error.to_string() {
        why if why.contains("ssl_mode") => format!("its sslmode is unknown; {HOW_TO_USE_TLS}"),
        why => why,
    };
    match options.map_err(explain)? {
        Options::MySql(options) if options.get_database().is_none() => {
            Err("it names no database; add one, as in mysql://user@host/accede".to_owned())
        }
        options => Ok((options, ignored)),
    }
}

/// Whether other drivers use an option of this name to require TLS.
fn is_about_tls(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    (name.contains("ssl") || name.contains("tls")) && !is_password(&name)
}

fn postgres(url: &Url) -> sqlx::Result<PgConnectOptions> {
    let mut options = PgConnectOptions::from_url(url)?;
    // As in libpq, a CA file makes `require` verify the certificate.
    let mut names = url.query_pairs().map(|(name, _)| name);
    let has_ca = names.any(|name| name.contains("root") || name == "ssl-ca");
    if has_ca && matches!(options.get_ssl_mode(), PgSslMode::Require) {
        options = options.ssl_mode(PgSslMode::VerifyCa);
    }
    let name = options
        .get_application_name()
        .unwrap_or("accede")
        .to_owned();
    Ok(options
        .application_name(&name)
        // PgBouncer refuses this startup parameter.
        .extra_float_digits(None)
        // Statements contain the bodies of messages.
        .disable_statement_logging())
}

fn mysql(url: &Url) -> sqlx::Result<MySqlConnectOptions> {
    let mut options = MySqlConnectOptions::from_url(url)?;
    for (name, value) in url.query_pairs() {
        options = match &*name {
            "user" => options.username(&value),
            "password" => options.password(&value),
            _ => options,
        };
    }
    // The session's settings are made in one place, after connecting.
    Ok(options
        .pipes_as_concat(false)
        .no_engine_substitution(false)
        .timezone(None)
        .set_names(false)
        .disable_statement_logging())
}

impl Options {
    /// Returns the host and port, or `None` for a Unix socket.
    pub(crate) fn host(&self) -> Option<(&str, u16)> {
        let (socket, host, port) = match self {
            Self::Postgres(to) => (to.get_socket(), to.get_host(), to.get_port()),
            Self::MySql(to) => (to.get_socket(), to.get_host(), to.get_port()),
        };
        (socket.is_none() && !host.starts_with('/')).then_some((host, port))
    }
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, user, database) = match self {
            Self::Postgres(to) => ("postgres", to.get_username(), to.get_database()),
            Self::MySql(to) => ("mysql", to.get_username(), to.get_database()),
        };
        write!(f, "{scheme}://{user}@")?;
        if let Some((host, port)) = self.host() {
            write!(f, "{host}:{port}")?;
        }
        write!(f, "/{}", database.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ca_file_makes_required_tls_verify_the_certificate() {
        let mode = |query: &str| {
            let url = Url::parse(&format!("postgres://h/d?sslmode=require{query}")).unwrap();
            postgres(&url).unwrap().get_ssl_mode()
        };
        assert!(matches!(mode(""), PgSslMode::Require));
        assert!(matches!(mode("&sslrootcert=ca.pem"), PgSslMode::VerifyCa));
    }
}
