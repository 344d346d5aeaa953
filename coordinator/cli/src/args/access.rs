//! `accede tls …` and `accede token …`.

use std::path::PathBuf;

use accede_server::MemberName;
use clap::{Args, Subcommand};

/// What to do with certificates.
#[derive(Debug, Subcommand)]
pub(crate) enum Tls {
    /// Make NAME.pem and NAME.key for each name, and an authority unless the folder has one.
    Create(NewCertificates),
}

/// `tls create`.
#[derive(Debug, Args)]
#[command(after_help = "\
Run it again with the same folder to add names, or to renew their certificates. Keep ca.key away
from the servers: whoever has it can make a certificate for any name.

Example:
  accede tls create tls --members tc-1.shop.internal,tc-2.shop.internal,tc-3.shop.internal \\
    --clients admin,stock")]
pub(crate) struct NewCertificates {
    /// The folder; created if absent.
    pub(crate) folder: PathBuf,
    /// Host names or IP addresses of coordinators.
    #[arg(
        long,
        value_name = "NAMES",
        value_delimiter = ',',
        required_unless_present = "clients"
    )]
    pub(crate) members: Vec<MemberName>,
    /// Further names under which clients reach any of them, such as that of a load balancer.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(crate) also: Vec<MemberName>,
    /// Names of clients, as in the file of clients.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(crate) clients: Vec<MemberName>,
    /// How many days the certificates are valid.
    #[arg(long, default_value_t = 825, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    pub(crate) days: u32,
}

/// What to do with tokens.
#[derive(Debug, Subcommand)]
pub(crate) enum Token {
    /// Write a new token into a file, and print its line for the file of clients.
    Create(NewToken),
}

/// `token create`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  accede token create stock decide serve=stock-db --to stock.token >> /etc/accede/clients")]
pub(crate) struct NewToken {
    /// The client's name.
    pub(crate) name: String,
    /// decide, serve, serve=NAME,NAME, view or operate.
    #[arg(required = true)]
    pub(crate) roles: Vec<String>,
    /// The file for the token, which must not exist. The client names it in ACCEDE_CLIENT_TOKEN_FILE.
    #[arg(long, value_name = "FILE")]
    pub(crate) to: PathBuf,
}
