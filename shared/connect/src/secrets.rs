//! Reads the files that a URL names.

use std::{
    path::Path,
    sync::{Arc, LazyLock},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use rustls::RootCertStore;

use crate::{
    Authorities, DatabaseUrl, TlsMode, certificate::read_text, password::Password, url::Tls,
};

/// The system's authorities as PEM, without those on which sqlx would fail.
static SYSTEM: LazyLock<Arc<str>> = LazyLock::new(|| {
    let all = rustls_native_certs::load_native_certs().certs.into_iter();
    let usable = all.filter(|one| RootCertStore::empty().add(one.clone()).is_ok());
    let pem = usable.map(|one| {
        let encoded = BASE64_STANDARD.encode(one);
        format!("-----BEGIN CERTIFICATE-----\n{encoded}\n-----END CERTIFICATE-----\n")
    });
    pem.collect::<String>().into()
});

/// A URL's password and PEM texts, as they were at one moment.
#[derive(Clone, PartialEq, Eq)]
pub struct Secrets {
    pub(crate) password: Option<String>,
    pub(crate) certificates: Certificates,
}

/// The PEM texts of a URL's `sslrootcert`, `sslcert` and `sslkey`.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Certificates {
    pub(crate) authorities: Option<Arc<str>>,
    pub(crate) certificate: Option<Arc<str>>,
    pub(crate) key: Option<Arc<str>>,
}

impl Authorities {
    /// Reads the authorities' certificates as PEM.
    ///
    /// # Errors
    /// Names the file that cannot be read.
    pub fn read(&self) -> Result<Arc<str>, String> {
        match self {
            Self::System => Ok(Arc::clone(&SYSTEM)),
            Self::File(file) => read_pem("sslrootcert", file),
        }
    }
}

fn read_pem(option: &str, file: &Path) -> Result<Arc<str>, String> {
    let is_pem = |text: &str| text.contains("-----BEGIN");
    if let Some(inline) = file.to_str().filter(|text| is_pem(text)) {
        return Ok(inline.into());
    }
    match read_text(option, file)? {
        text if is_pem(&text) => Ok(text.into()),
        _ => Err(format!("{option} {} is not in PEM format", file.display())),
    }
}

impl Tls {
    /// Reads the authorities, if the mode verifies the server.
    pub(crate) fn read_authorities(&self) -> Result<Option<Arc<str>>, String> {
        let authorities = (self.mode >= TlsMode::VerifyCa).then(|| self.authorities.read());
        authorities.transpose()
    }

    pub(crate) fn read_certificates(&self) -> Result<Certificates, String> {
        let read = |option, file: Option<&Path>| file.map(|file| read_pem(option, file));
        Ok(Certificates {
            authorities: self.read_authorities()?,
            certificate: read("sslcert", self.certificate.as_deref()).transpose()?,
            key: read("sslkey", self.key.as_deref()).transpose()?,
        })
    }
}

impl DatabaseUrl {
    /// Reads the password and the certificates.
    ///
    /// # Errors
    /// Names the file that cannot be read.
    pub fn secrets(&self) -> Result<Secrets, String> {
        Ok(Secrets {
            password: self.password()?,
            certificates: self.tls.read_certificates()?,
        })
    }

    /// Reads the password from the URL, the environment or a file.
    ///
    /// # Errors
    /// Names the file that cannot be read.
    pub fn password(&self) -> Result<Option<String>, String> {
        self.password.read(&self.target)
    }

    /// Whether the secrets can change.
    pub(crate) fn names_files(&self) -> bool {
        !matches!(self.password, Password::Fixed(_))
            || self.tls.authorities != Authorities::System
            || self.tls.certificate.is_some()
    }
}
