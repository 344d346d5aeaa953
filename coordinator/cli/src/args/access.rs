//! Defines the arguments of `accede tls` and `accede token`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::values::Names;

/// The subcommands of `accede tls`.
#[derive(Debug, Subcommand)]
pub(crate) enum Tls {
    /// Create NAME.pem and NAME.key for each name, and a CA unless the directory already has one.
    Create(NewCertificates),
}

/// The arguments of `accede tls create`.
#[derive(Debug, Args)]
#[command(after_help = "\
Run it again with the same directory to add names or renew their certificates. Keep ca.key off
the servers: anyone who has it can issue a certificate for any name.

Example:
  accede tls create tls --members tc-1.shop.internal,tc-2.shop.internal,tc-3.shop.internal \\
    --clients admin,stock")]
pub(crate) struct NewCertificates {
    /// The output directory; created if absent.
    pub(crate) folder: PathBuf,
    /// Host names or IP addresses of coordinators.
    #[arg(long, value_name = "NAMES", required_unless_present = "clients")]
    pub(crate) members: Vec<Names>,
    /// Additional names by which clients reach any coordinator, such as a load balancer's.
    #[arg(long, value_name = "NAMES")]
    pub(crate) also: Vec<Names>,
    /// Client names, as in the clients file.
    #[arg(long, value_name = "NAMES")]
    pub(crate) clients: Vec<Names>,
    /// How many days the certificates are valid.
    #[arg(long, default_value_t = 825, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    pub(crate) days: u32,
}

/// The subcommands of `accede token`.
#[derive(Debug, Subcommand)]
pub(crate) enum Token {
    /// Write a new token to a file, and print its line for the clients file.
    Create(NewToken),
}

/// The arguments of `accede token create`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  accede token create stock decide serve=stock-db --to stock.token >> /etc/accede/clients")]
pub(crate) struct NewToken {
    /// The client's name.
    pub(crate) name: String,
    /// The client's roles: decide, serve, serve=NAME,NAME, view or operate.
    #[arg(required = true)]
    pub(crate) roles: Vec<String>,
    /// The token file, which must not exist yet. Set the client's ACCEDE_CLIENT_TOKEN_FILE to it.
    #[arg(long, value_name = "FILE")]
    pub(crate) to: PathBuf,
}
