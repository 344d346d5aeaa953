//! Sorts a URL's options: for sqlx, for this crate, or unsupported. sqlx would log the value of an
//! option that it does not know, or ignore it silently.

use std::collections::BTreeMap;

use accede_proto::secret::{HOW_TO_ENCODE, is_password};

use super::Kind;

const FOR_POSTGRES: &str =
    "user statement-cache-capacity host hostaddr port dbname application_name options";
const FOR_MYSQL: &str =
    "user statement-cache-capacity socket charset collation timezone time-zone tls-sni-servername";

/// The variables from which libpq takes the options that a URL lacks.
const VARIABLES: [(&str, &str); 13] = [
    ("PGSERVICE", "service"),
    ("PGSSLMODE", "sslmode"),
    ("PGSSLROOTCERT", "sslrootcert"),
    ("PGSSLCERT", "sslcert"),
    ("PGSSLKEY", "sslkey"),
    ("PGSSLCRL", "sslcrl"),
    ("PGSSLCRLDIR", "sslcrldir"),
    ("PGSSLMINPROTOCOLVERSION", "sslminprotocolversion"),
    ("PGREQUIRESSL", "requiressl"),
    ("PGCHANNELBINDING", "channelbinding"),
    ("PGGSSENCMODE", "gssencmode"),
    ("PGREQUIREAUTH", "requireauth"),
    ("PGREQUIREPEER", "requirepeer"),
];

/// The words by which any driver's options about a connection's security are recognized.
const SECURITY: &str = "ssl tls cert encrypt secure truststore keystore channelbinding gssencmode requireauth requirepeer";

#[derive(Default)]
pub(crate) struct Options {
    pub(super) for_sqlx: Vec<(String, String)>,
    /// The options about security, by their [`canonical`] names.
    pub(super) security: BTreeMap<String, Given>,
    pub(crate) password: Option<String>,
    pub(crate) password_file: Option<String>,
    pub(crate) passfile: Option<String>,
    pub(super) warnings: Vec<String>,
}

/// An option's value, and the name under which the user gave it.
pub(super) struct Given {
    pub(super) name: String,
    pub(super) value: String,
}

impl Options {
    pub(super) fn read(
        kind: Kind,
        query: &str,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let mut options = Self::default();
        for (variable, option) in VARIABLES {
            if let Some(value) = environment(variable).filter(|_| kind == Kind::Postgres) {
                options.add_security(option, format!("{variable} from the environment"), &value);
            }
        }
        let mut follows_password = false;
        // An HTML page turns each & into &amp;.
        let query = query.replace("&amp;", "&");
        let query = Vec::from_iter(query.split('&').map(protect_pluses)).join("&");
        for (position, (name, value)) in (1..).zip(url::form_urlencoded::parse(query.as_bytes())) {
            let (name, value) = (name.trim(), value.into_owned());
            // The name may be a part of a password whose & was not encoded.
            let shown = if follows_password {
                format!("number {position}")
            } else {
                name.to_owned()
            };
            match &*canonical(name) {
                _ if is_for_sqlx(kind, name) => options.for_sqlx.push((name.to_owned(), value)),
                "password" => options.password = Some(value),
                "passwordfile" => options.password_file = Some(value),
                "passfile" => options.passfile = Some(value),
                known if is_about_security(known) => options.add_security(known, shown, &value),
                _ if follows_password => options.warnings.push(format!(
                    "ignoring the unsupported option {shown} in the database URL; remove it, or \
                     {HOW_TO_ENCODE}"
                )),
                _ => options.warnings.push(format!(
                    "ignoring the unsupported option {name} in the database URL; remove it"
                )),
            }
            follows_password |= is_password(name);
        }
        Ok(options)
    }

    fn add_security(&mut self, option: &str, name: String, value: &str) {
        let value = value.trim().to_owned();
        self.security
            .insert(option.to_owned(), Given { name, value });
    }

    /// Takes the value of an option about security. An empty value counts as none.
    pub(super) fn take(&mut self, option: &str) -> Option<String> {
        let value = self.security.remove(option)?.value;
        (!value.is_empty()).then_some(value)
    }
}

/// As in libpq, a plus is not a space. The exceptions are sqlx's own `options[name]=value`, and
/// server options that a program has form-encoded, as in `options=-c+a=b`.
fn protect_pluses(option: &str) -> String {
    let is_form_encoded = match option.strip_prefix("options=") {
        Some(value) => ["-c+", "+-", "%5C+"]
            .iter()
            .any(|sign| value.contains(sign)),
        None => option.starts_with("options"),
    };
    if is_form_encoded {
        option.to_owned()
    } else {
        option.replace('+', "%2B")
    }
}

fn is_listed(names: &str, name: &str) -> bool {
    names.split(' ').any(|known| known == name)
}

fn is_for_sqlx(kind: Kind, name: &str) -> bool {
    match kind {
        Kind::Postgres => is_listed(FOR_POSTGRES, name) || name.starts_with("options["),
        Kind::MySql => is_listed(FOR_MYSQL, name),
    }
}

/// Drivers spell the same option as `sslMode`, `ssl-mode` and `ssl_mode`.
fn canonical(name: &str) -> String {
    match name.to_ascii_lowercase().replace(['-', '_'], "") {
        name if name == "sslca" => "sslrootcert".to_owned(),
        name => name,
    }
}

fn is_about_security(name: &str) -> bool {
    // A service file may demand TLS.
    name == "service" || SECURITY.split(' ').any(|word| name.contains(word)) && !is_password(name)
}
