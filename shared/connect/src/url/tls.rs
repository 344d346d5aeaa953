//! What a URL asks of TLS, by the rules of libpq and of MySQL's client.

use std::path::{Path, PathBuf};

use super::{Kind, Options, Target, options::Given};

const HOW_TO_USE_TLS: &str = "for TLS, write sslmode=require or verify-full on PostgreSQL, or \
    sslmode=required or verify_identity on MySQL, and sslrootcert=FILE if needed";

const NOT_PINNED: &str = "the database URL verifies the certificate's authority but not its host, \
    and Accede's own connections trust the public authorities too, so they would accept any public \
    certificate; write sslmode=verify-full";

const HOW_TO_PIN: &str =
    "if the certificate names no host, name its authority with sslrootcert=FILE instead";

const NOT_VERIFIED: &str = "sslrootcert has no effect with sslmode=prefer, which is the default and \
    verifies no certificate; write sslmode=verify-full";

const HOW_TO_VERIFY_CA: &str = "if the certificate names no host, write sslmode=verify-ca";

const HOW_TO_USE_SOCKET: &str =
    "a Unix socket needs no TLS, so you can also write sslmode=disabled";

/// How strictly a connection is protected, from the weakest mode to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsMode {
    /// No TLS.
    Disable,
    /// TLS if the server offers it.
    Prefer,
    /// TLS with any certificate.
    Require,
    /// An authority of the URL's own must have signed the certificate. sqlx would trust the public
    /// ones too, so its connections take a tunnel.
    VerifyCa,
    /// The certificate must also name the host.
    VerifyFull,
}

/// The certificate authorities that a URL trusts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Authorities {
    /// Those of the operating system.
    System,
    /// Those in a PEM file. The PEM text itself may be given instead of the path.
    File(PathBuf),
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Tls {
    pub(crate) mode: TlsMode,
    pub(crate) authorities: Authorities,
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
}

impl Tls {
    pub(super) fn of(
        kind: Kind,
        target: &Target,
        options: &mut Options,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        // An empty mode is refused, because it usually comes from a variable that is not set.
        let asked = options.security.remove("sslmode");
        // Node's pg has this mode, and ignores the authorities with it.
        let never_verifies = asked
            .as_ref()
            .is_some_and(|given| given.value == "no-verify");
        let asked = asked.map(|given| mode(&given.value)).transpose()?;
        let default_file = || {
            let file = Path::new(&environment("HOME")?).join(".postgresql/root.crt");
            (kind == Kind::Postgres && file.is_file()).then_some(Authorities::File(file))
        };
        let named = options.take("sslrootcert");
        let names_authorities = named.is_some();
        let authorities = match named {
            Some(name) if name == "system" => Some(Authorities::System),
            Some(file) => Some(Authorities::File(file.into())),
            None => default_file(),
        };
        let mut mode = match (asked, &authorities) {
            (None | Some(TlsMode::VerifyFull), Some(Authorities::System)) => TlsMode::VerifyFull,
            (_, Some(Authorities::System)) => {
                return Err(
                    "sslrootcert=system needs sslmode=verify-full, because anybody can get a \
                     certificate from a public authority"
                        .to_owned(),
                );
            }
            (None, Some(_)) if kind == Kind::MySql => TlsMode::VerifyCa,
            (asked, _) => asked.unwrap_or(TlsMode::Prefer),
        };
        let certificate = options.take("sslcert").map(PathBuf::from);
        let key = options.take("sslkey").map(PathBuf::from);
        if asked.is_some() {
            // The mode overrides that of a service file, which is not read.
            options.take("service");
        }
        mode = meet_demands(options, mode)?;
        if mode == TlsMode::Require && authorities.is_some() && !never_verifies {
            mode = TlsMode::VerifyCa;
        }
        if kind == Kind::Postgres && target.socket.is_some() {
            mode = TlsMode::Disable;
        }
        let weakness = match mode {
            TlsMode::VerifyCa if target.socket.is_some() => Some((NOT_PINNED, HOW_TO_USE_SOCKET)),
            TlsMode::VerifyCa if authorities.is_none() => Some((NOT_PINNED, HOW_TO_PIN)),
            TlsMode::Prefer if names_authorities => Some((NOT_VERIFIED, HOW_TO_VERIFY_CA)),
            _ => None,
        };
        if let Some((weakness, alternative)) = weakness {
            return Err(format!("{weakness}; {alternative}"));
        }
        Ok(Self {
            mode,
            authorities: authorities.unwrap_or(Authorities::System),
            certificate: certificate.filter(|_| mode != TlsMode::Disable),
            key: key.filter(|_| mode != TlsMode::Disable),
        })
    }
}

fn mode(name: &str) -> Result<TlsMode, String> {
    Ok(match &*name.to_ascii_lowercase().replace('_', "-") {
        // With `allow`, libpq tries without TLS first. sqlx never makes a second attempt.
        "disable" | "disabled" | "allow" => TlsMode::Disable,
        "prefer" | "preferred" => TlsMode::Prefer,
        "require" | "required" | "no-verify" => TlsMode::Require,
        "verify-ca" => TlsMode::VerifyCa,
        "verify-full" | "verify-identity" => TlsMode::VerifyFull,
        _ => return Err(format!("its sslmode is unknown; {HOW_TO_USE_TLS}")),
    })
}

/// Raises the mode as far as other drivers' options demand, because providers put them in their URLs.
fn meet_demands(options: &Options, mode: TlsMode) -> Result<TlsMode, String> {
    let mut raised = mode;
    for (option, Given { name, value }) in &options.security {
        let value = value.to_ascii_lowercase().replace(['"', ' '], "");
        if is_met(option, &value, mode) {
            continue;
        }
        let mut stricter = [TlsMode::Require, TlsMode::VerifyCa, TlsMode::VerifyFull].into_iter();
        let Some(needed) = stricter.find(|&candidate| is_met(option, &value, candidate)) else {
            return Err(format!(
                "it has the unsupported option {name}; remove it, and {HOW_TO_USE_TLS}"
            ));
        };
        if mode == TlsMode::Disable {
            return Err(format!(
                "the option {name} demands TLS, but sslmode turns TLS off; remove one of them"
            ));
        }
        raised = raised.max(match option.as_str() {
            // Go's driver, whose option this is, verifies the certificate and the host.
            "tls" => TlsMode::VerifyFull,
            _ => needed,
        });
    }
    Ok(raised)
}

/// Whether a connection in this mode is as safe as another driver's option demands. Drivers disagree
/// on how much `ssl=true` verifies; as in libpq, it demands only encryption.
fn is_met(option: &str, value: &str, mode: TlsMode) -> bool {
    let is_off = matches!(value, "false" | "0" | "off" | "no" | "disable");
    let is_on = matches!(value, "true" | "1" | "on" | "yes");
    match option {
        // Node's mysql2 takes its TLS settings as JSON.
        "ssl" if value == "{rejectunauthorized:true}" => mode == TlsMode::VerifyFull,
        "ssl" if value == "{rejectunauthorized:false}" => mode >= TlsMode::Require,
        // sqlx has no channel binding, but a verified host also rules out a man in the middle.
        "channelbinding" if value == "require" => mode == TlsMode::VerifyFull,
        "ssl" | "tls" | "usessl" | "requiressl" => is_off || (is_on && mode >= TlsMode::Require),
        "verifyservercertificate" => is_off || mode >= TlsMode::VerifyCa,
        "sslaccept" => value == "accept_invalid_certs" || mode == TlsMode::VerifyFull,
        "channelbinding" | "gssencmode" => is_off || value == "prefer",
        "sslnegotiation" => value == "postgres" || mode >= TlsMode::Require,
        "sslminprotocolversion" => matches!(value, "tlsv1" | "tlsv1.1" | "tlsv1.2"),
        "sslcompression" => is_off,
        "sslsni" => is_on,
        _ => false,
    }
}
