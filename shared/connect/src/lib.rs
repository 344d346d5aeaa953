//! How the coordinator's store, the agent, the proxies and the commands connect to a database, and
//! how they load certificates.
//!
//! **This crate is internal to Accede, and is not an API for users.** Any release may change it.
//!
//! A [`DatabaseUrl`] is parsed once. The files that it names are read again as [`Secrets`] for new
//! connections, so that passwords and certificates can rotate. A [`Probe`] checks that the database
//! can be used right now.

pub mod certificate;
mod clock;
mod crypto;
mod driver;
mod error;
pub mod limits;
pub mod other_roles;
mod password;
mod probe;
mod secrets;
pub mod semi_sync;
mod server_tls;
pub mod server_version;
mod tunnel;
mod url;

pub use self::{
    crypto::crypto_provider,
    driver::{Driver, Login},
    error::{Problem, explain, is_mysql_login_error, is_refused_login},
    probe::{HAS_IDENTITY, Health, Probe, Server},
    secrets::Secrets,
    server_tls::{ServerTls, unverified_connector},
    tunnel::{is_tls_failure, is_tunnel_failure},
    url::{Authorities, DatabaseUrl, Kind, TlsMode},
};
