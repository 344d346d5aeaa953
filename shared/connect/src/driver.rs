//! Turns a URL into sqlx's options, and keeps those current while its files change.

use std::{fmt, sync::Arc};

use rustls::crypto::CryptoProvider;
use sqlx::{
    ConnectOptions, Connection, Database, Pool,
    mysql::{MySqlConnectOptions, MySqlSslMode},
    postgres::{PgConnectOptions, PgSslMode},
};
use tokio::time::sleep;
use url::Url;

use crate::{
    DatabaseUrl, Kind, Secrets, TlsMode, crypto_provider, limits::REREAD_SECRETS,
    password::Password, tunnel, url::Target,
};

/// The options of sqlx for PostgreSQL or MySQL.
pub trait Driver: ConnectOptions<Connection: Sized> {
    /// The protocol that the driver speaks.
    const KIND: Kind;

    /// Parses a URL that has only options that sqlx knows.
    ///
    /// # Errors
    /// An option has an invalid value.
    fn without_secrets(url: &Url) -> Result<Self, String>;

    /// Sets the TLS mode, the password and the certificates.
    #[must_use]
    fn with_secrets(self, url: &DatabaseUrl, secrets: &Secrets) -> Self;

    /// Where the options lead.
    fn target(&self) -> Target;

    /// Whether the options verify a certificate's authority, but not its host.
    fn verifies_only_authority(&self) -> bool;

    /// Keeps sqlx from panicking in that mode. It then uses rustls's default crypto provider, and
    /// there is none in a program whose dependencies enable two.
    fn prepare_tls(&self) {
        if !self.verifies_only_authority() {
            return;
        }
        // A URL with this mode leads through a tunnel, whose options have another.
        tracing::warn!(
            "these connection options verify the certificate's authority but not its host, and \
             sqlx trusts the public authorities too, so they accept any public certificate; use \
             verify-full, or give Accede the database's URL instead of options or a pool"
        );
        if CryptoProvider::get_default().is_none() {
            // This fails only if another thread has just installed one.
            let _ = crypto_provider().install_default();
        }
    }
}

impl Driver for PgConnectOptions {
    const KIND: Kind = Kind::Postgres;

    fn verifies_only_authority(&self) -> bool {
        matches!(self.get_ssl_mode(), PgSslMode::VerifyCa)
    }

    fn without_secrets(url: &Url) -> Result<Self, String> {
        // Without a password, sqlx would read `.pgpass` too, and log its malformed lines.
        let mut url = url.clone();
        url.query_pairs_mut().append_pair("password", "");
        Self::from_url(&url).map_err(|error| error.to_string())
    }

    fn with_secrets(mut self, url: &DatabaseUrl, secrets: &Secrets) -> Self {
        if let Some(password) = &secrets.password {
            self = self.password(password);
        }
        if let Some(pem) = &secrets.certificates.authorities {
            self = self.ssl_root_cert_from_pem(pem.as_bytes().to_vec());
        }
        if let Some(pem) = &secrets.certificates.certificate {
            self = self.ssl_client_cert_from_pem(pem.as_bytes());
        }
        if let Some(pem) = &secrets.certificates.key {
            self = self.ssl_client_key_from_pem(pem.as_bytes());
        }
        self.ssl_mode(match url.tls.mode {
            TlsMode::Disable => PgSslMode::Disable,
            TlsMode::Prefer => PgSslMode::Prefer,
            TlsMode::Require => PgSslMode::Require,
            TlsMode::VerifyCa => PgSslMode::VerifyCa,
            TlsMode::VerifyFull => PgSslMode::VerifyFull,
        })
    }

    fn target(&self) -> Target {
        let by_default = Some(self.get_host()).filter(|host| host.starts_with('/'));
        Target {
            socket: self.get_socket().cloned().or(by_default.map(Into::into)),
            user: self.get_username().to_owned(),
            host: self.get_host().to_owned(),
            port: self.get_port(),
            database: self.get_database().map(str::to_owned),
        }
    }
}

impl Driver for MySqlConnectOptions {
    const KIND: Kind = Kind::MySql;

    fn verifies_only_authority(&self) -> bool {
        matches!(self.get_ssl_mode(), MySqlSslMode::VerifyCa)
    }

    fn without_secrets(url: &Url) -> Result<Self, String> {
        let options = Self::from_url(url).map_err(|error| error.to_string())?;
        let users = url.query_pairs().filter(|(name, _)| name == "user");
        Ok(users.fold(options, |options, (_, user)| options.username(&user)))
    }

    fn with_secrets(mut self, url: &DatabaseUrl, secrets: &Secrets) -> Self {
        if let Some(password) = &secrets.password {
            self = self.password(password);
        }
        // A provider's token must reach the server as it is, which is safe once that is verified.
        if matches!(url.password, Password::File(_)) && url.tls.mode == TlsMode::VerifyFull {
            self = self.enable_cleartext_plugin(true);
        }
        if let Some(pem) = &secrets.certificates.authorities {
            self = self.ssl_ca_from_pem(pem.as_bytes().to_vec());
        }
        if let Some(pem) = &secrets.certificates.certificate {
            self = self.ssl_client_cert_from_pem(pem.as_bytes());
        }
        if let Some(pem) = &secrets.certificates.key {
            self = self.ssl_client_key_from_pem(pem.as_bytes());
        }
        self.ssl_mode(match url.tls.mode {
            TlsMode::Disable => MySqlSslMode::Disabled,
            TlsMode::Prefer => MySqlSslMode::Preferred,
            TlsMode::Require => MySqlSslMode::Required,
            TlsMode::VerifyCa => MySqlSslMode::VerifyCa,
            TlsMode::VerifyFull => MySqlSslMode::VerifyIdentity,
        })
    }

    fn target(&self) -> Target {
        Target {
            socket: self.get_socket().cloned(),
            user: self.get_username().to_owned(),
            host: self.get_host().to_owned(),
            port: self.get_port(),
            database: self.get_database().map(str::to_owned),
        }
    }
}

/// Sets a driver's secrets.
type Apply<O> = fn(O, &DatabaseUrl, &Secrets) -> O;

/// A driver's options, and where their secrets come from.
#[derive(Clone)]
pub struct Login<O> {
    /// The options, with the secrets as they were when the URL was parsed.
    pub options: O,
    /// The URL's address. sqlx's options do not reveal `hostaddr`, and may lead to a tunnel.
    address: Option<String>,
    files: Option<(Arc<DatabaseUrl>, Apply<O>)>,
}

impl<O: Driver> Login<O> {
    /// Parses a URL, and logs its warnings.
    ///
    /// # Errors
    /// What is wrong with the URL, and what to do.
    pub fn parse(url: &str) -> Result<Self, String> {
        let url: DatabaseUrl = url.parse()?;
        for warning in url.warnings() {
            tracing::warn!(%url, "{warning}");
        }
        Self::to(&url)
    }

    /// Builds the options for a URL.
    ///
    /// # Errors
    /// The URL is for another kind of server, or one of its files cannot be read.
    pub fn to(url: &DatabaseUrl) -> Result<Self, String> {
        if url.kind != O::KIND {
            return Err(format!(
                "the database URL {url} is for another kind of server"
            ));
        }
        let address = Some(url.address());
        let url = &tunnel::redirect(url)?;
        let apply: Apply<O> = O::with_secrets;
        let options = apply(O::without_secrets(&url.for_sqlx)?, url, &url.secrets()?);
        options.prepare_tls();
        Ok(Self {
            options,
            address,
            files: url.names_files().then(|| (Arc::new(url.clone()), apply)),
        })
    }

    /// The same as [`DatabaseUrl::address`].
    pub(crate) fn address(&self) -> String {
        let from_options = || self.options.target().address(None);
        self.address.clone().unwrap_or_else(from_options)
    }
}

impl<O: ConnectOptions> Login<O> {
    /// Wraps options that never change.
    pub fn fixed(options: O) -> Self {
        Self {
            options,
            address: None,
            files: None,
        }
    }

    /// Changes the options.
    #[must_use]
    pub fn map(mut self, change: impl FnOnce(O) -> O) -> Self {
        self.options = change(self.options);
        self
    }

    /// Returns the options for a new connection, with the secrets as they are now.
    ///
    /// # Errors
    /// Names the file that cannot be read.
    pub fn current(&self) -> Result<O, String> {
        let options = self.options.clone();
        match &self.files {
            Some((url, apply)) => Ok(apply(options, url, &url.secrets()?)),
            None => Ok(options),
        }
    }

    /// Returns a task that gives changed secrets to the pools, unless they cannot change. While a
    /// file cannot be read, the pools keep the previous ones, and the live check reports it.
    pub fn rotation<DB>(
        &self,
        pools: Vec<Pool<DB>>,
    ) -> Option<impl Future<Output = ()> + use<O, DB>>
    where
        DB: Database<Connection: Connection<Options = O>>,
    {
        let (url, apply) = self.files.clone()?;
        Some(async move {
            let mut applied = None;
            loop {
                // A file on a network volume could block the application's thread.
                let files = Arc::clone(&url);
                if let Ok(Ok(secrets)) = tokio::task::spawn_blocking(move || files.secrets()).await
                    && applied.as_ref() != Some(&secrets)
                {
                    for pool in &pools {
                        let options = O::clone(&pool.connect_options());
                        pool.set_connect_options(apply(options, &url, &secrets));
                    }
                    applied = Some(secrets);
                }
                sleep(REREAD_SECRETS).await;
            }
        })
    }
}

/// Omits the options, whose own `Debug` shows the password.
impl<O> fmt::Debug for Login<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").finish_non_exhaustive()
    }
}
