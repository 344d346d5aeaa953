//! Parses a database's URL, without letting any part of its password into an error or the log.

use std::fmt;

use accede_proto::secret::{HOW_TO_ENCODE, is_ambiguous, is_password};
use sqlx::ConnectOptions;
use sqlx::mysql::MySqlConnectOptions;
use sqlx::postgres::PgConnectOptions;
use url::Url;

/// The options that both drivers support. Others are removed, because sqlx would log their values
/// or ignore them silently.
const COMMON: &str = "user password sslmode ssl-mode ssl-ca sslcert ssl-cert sslkey ssl-key";
const POSTGRES: &str =
    "host hostaddr port dbname application_name options sslrootcert ssl-root-cert";
const MYSQL: &str = "socket sslca";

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
            url.query_pairs_mut().append_pair(&name, &value);
        } else if follows_password {
            return Err(format!(
                "an unsupported option follows the password; remove it, or {HOW_TO_ENCODE}"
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
    match options.map_err(|error| error.to_string())? {
        Options::MySql(options) if options.get_database().is_none() => {
            Err("it names no database; add one, as in mysql://user@host/accede".to_owned())
        }
        options => Ok((options, ignored)),
    }
}

fn postgres(url: &Url) -> sqlx::Result<PgConnectOptions> {
    let options = PgConnectOptions::from_url(url)?;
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
