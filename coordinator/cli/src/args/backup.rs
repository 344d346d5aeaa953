//! Defines the arguments of `accede backup`, `accede restore` and `accede cluster recover`.

use std::path::PathBuf;

use clap::{Args, builder::NonEmptyStringValueParser};

/// The arguments of `accede backup`.
#[derive(Debug, Args)]
#[command(after_help = "\
By default, this asks the running coordinator, even if ACCEDE_STORE is set. With --store or --config,
it reads the store's tables instead, and needs no instance.

To move a coordinator without loss, stop it, take a backup with --final, and restore that backup into
an empty store or data directory. The old log is retired and never serves again. If the command is
interrupted, repeat it. A cluster must first shrink to one member, with `accede cluster remove`.

Examples:
  accede backup /backups/accede.snap
  kubectl exec accede-0 -- /accede backup - >accede.snap
  accede backup /backups/accede.snap --store postgres://accede@db/accede
  accede backup final.snap --final --data-dir /var/lib/accede/data")]
pub(crate) struct Backup {
    /// The backup file. An existing file is replaced once the new one is complete. With `-`, the
    /// backup goes to stdout, and the result to stderr.
    pub(crate) file: PathBuf,
    /// Retire the log of a stopped coordinator, and back up all of it.
    #[arg(long = "final")]
    pub(crate) is_final: bool,
    #[command(flatten)]
    pub(crate) place: LogPlace,
}

/// The arguments of `accede cluster recover`.
#[derive(Debug, Args)]
#[command(after_help = "\
With a data directory, one stopped member continues alone, and decisions that had not reached it are
lost. Make sure that the others cannot come back with their data: they would act as a second
coordinator for the same databases. On a single node, this command accepts the loss of a damaged last
write. It ends with a pause of 15 s, in which lost leases expire.

With a store, the instances continue from what the database has after a failover or a restore. Make
sure that the former database server cannot come back. The instances may keep running, and serve
again after 15 s.

Examples:
  accede cluster recover --config /etc/accede.toml --by on-call --reason 'two disks are lost'
  accede cluster recover --store postgres://accede@db/accede --by on-call --reason 'failover'")]
pub(crate) struct Recover {
    #[command(flatten)]
    pub(crate) place: LogPlace,
    /// The operator name to record, in the store's log or the data directory's RECOVERIES file.
    #[arg(long, value_name = "WHO", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) by: String,
    /// The reason to record.
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) reason: String,
}

/// The arguments of `accede restore`.
#[derive(Debug, Args)]
#[command(after_help = "\
A data directory must be empty or absent. In a cluster, restore one member only, and start the
others with empty directories. The command ends with a pause of 15 s, in which lost leases expire.

A store must have no log yet, so restore before the first instance starts. The instances then make
that pause. If the command is interrupted, repeat it.

Examples:
  accede restore /backups/accede.snap --config /etc/accede.toml
  accede restore /backups/accede.snap --data-dir /var/lib/accede/data
  accede restore final.snap --store postgres://accede@db/accede
  gunzip <accede.snap.gz | accede restore - --check")]
pub(crate) struct Restore {
    /// A file written by `accede backup`, or `-` for stdin.
    pub(crate) file: PathBuf,
    /// Only verify that the backup is complete and undamaged.
    #[arg(long)]
    pub(crate) check: bool,
    #[command(flatten)]
    pub(crate) place: LogPlace,
}

/// The flags that locate the daemon's log. They work like those of `accede serve`.
#[derive(Debug, Args)]
pub(crate) struct LogPlace {
    /// The daemon's data directory. Defaults to ACCEDE_DATA_DIR, or data_dir in the configuration
    /// file, unless a store is set there.
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The database that holds the log. Defaults to ACCEDE_STORE, or store in the configuration
    /// file.
    #[arg(long, value_name = "URL", conflicts_with = "data_dir")]
    pub(crate) store: Option<String>,
    /// The daemon's configuration file. Defaults to ACCEDE_CONFIG.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

impl LogPlace {
    /// Whether any of the flags is given. Variables do not count: they are set wherever a daemon
    /// runs, and there a plain `accede backup` must ask that daemon.
    pub(crate) fn is_given(&self) -> bool {
        self.data_dir.is_some() || self.store.is_some() || self.config.is_some()
    }
}
