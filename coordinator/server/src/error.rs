//! Errors that prevent the daemon from starting, or that stop it.

use std::{io, net::SocketAddr, path::PathBuf};

use accede_log::{LogFailure, OpenError};

/// Why the daemon cannot start or continue. Each message names a remedy; a retry alone does not
/// help.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The address is reachable from other hosts and is not protected.
    #[error(
        "refusing to listen on {address}: it is not a loopback address, and without TLS and a \
         clients file, anyone who can reach it could decide transactions; set tls_certificate, \
         tls_key and clients_file (see `accede tls create --help`), listen on 127.0.0.1, or \
         start with --insecure if the network is isolated"
    )]
    OffLoopback {
        /// The address.
        address: SocketAddr,
    },
    /// The port is in use, or the address does not belong to this machine.
    #[error(
        "cannot listen on {address}: {source}; is another coordinator running? Choose another \
         address with --listen"
    )]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// A setting is invalid.
    #[error("the setting {setting} cannot be {value}: {reason}")]
    Setting {
        /// The name of the setting.
        setting: &'static str,
        /// The value given.
        value: String,
        /// Why the value is invalid, and what is allowed.
        reason: String,
    },
    /// The data directory cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The archive's directory cannot be used.
    #[error(
        "the archive {} cannot be used: {source}; choose another directory with --archive, or \
         disable the archive",
        directory.display()
    )]
    Archive {
        /// The directory.
        directory: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The log holds an entry that this version cannot read.
    #[error(
        "cannot continue: {0}. Nothing was skipped; start the version that wrote the entry, \
         or restore the data directory from a backup"
    )]
    Entry(String),
    /// The log has failed. Unacknowledged requests may or may not be in it.
    #[error(transparent)]
    Log(#[from] LogFailure),
    /// This daemon did not become the leader of its cluster.
    #[error("this daemon did not become the leader within {seconds} s; see its log for the reason")]
    NoOffice {
        /// How long the daemon waited to become the leader, in seconds.
        seconds: u64,
    },
    /// A component of the daemon stopped unexpectedly, which is a bug.
    #[error("the {part} stopped unexpectedly; this is a bug, so restart the daemon and report it")]
    Ended {
        /// The component that stopped.
        part: &'static str,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_messages_name_the_cause_or_remedy() {
        let address = SocketAddr::from(([10, 0, 0, 1], 7700));
        let cases = [
            (Error::OffLoopback { address }, "--insecure"),
            (
                Error::Bind {
                    address,
                    source: io::Error::other("in use"),
                },
                "another coordinator running",
            ),
            (
                Error::Setting {
                    setting: "segment_bytes",
                    value: "1".into(),
                    reason: "at least 8 MiB".into(),
                },
                "segment_bytes cannot be 1: at least 8 MiB",
            ),
            (
                Error::Archive {
                    directory: "/a".into(),
                    source: io::Error::other("denied"),
                },
                "archive /a cannot be used: denied",
            ),
            (Error::Entry("entry 7: version 9".into()), "entry 7"),
            (Error::NoOffice { seconds: 30 }, "30 s"),
            (Error::Ended { part: "driver" }, "driver"),
        ];
        for (error, expected) in cases {
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
