//! Imitates the network and the disks of a cloud.

use std::{path::Path, time::Duration};

use accede_test_servers::preload::Library;
use anyhow::Context as _;
use clap::ValueEnum;
use serde::Serialize;

use super::slow_network::SlowNetwork;

const ROUND_TRIP: Duration = Duration::from_micros(500);
const NETWORK_DISK: Duration = Duration::from_micros(1500);
const LOCAL_DISK: Duration = Duration::from_micros(100);
const SLOW_DISK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/orders/slow_disk.c");

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Place {
    /// No added delays, and this machine's disk.
    Loopback,
    /// 0.5 ms per round trip, and 1.5 ms per fsync.
    Cloud,
    /// 0.5 ms per round trip, and 1.5 ms per fsync, but 0.1 ms per fsync wherever decisions are
    /// stored.
    FastDisk,
}

/// Whether a server stores the shop's rows or commit decisions, which selects its simulated disk
/// latency.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stores {
    Rows,
    Decisions,
}

pub(crate) struct Delays {
    place: Place,
    /// The simulated network, and the library that delays fsyncs. `None` on plain loopback.
    imitation: Option<(SlowNetwork, Library)>,
}

impl Delays {
    pub(crate) async fn of(place: Place) -> anyhow::Result<Self> {
        let imitation = match place {
            Place::Loopback => None,
            _ => Some((
                SlowNetwork::start(ROUND_TRIP).await?,
                Library::compile(SLOW_DISK)?,
            )),
        };
        Ok(Self { place, imitation })
    }

    /// The address through which a server is reached, as `HOST:PORT`.
    pub(crate) fn route(&self, server: String) -> anyhow::Result<String> {
        match &self.imitation {
            Some((network, _)) => network.route(server),
            None => Ok(server),
        }
    }

    /// Refuses a program that would ignore the preloaded library, and so run on the real disk.
    pub(crate) fn check_program(&self, program: &Path) -> anyhow::Result<()> {
        let Some((_, library)) = &self.imitation else {
            return Ok(());
        };
        library
            .check_program(program)
            .context("only --place loopback is possible")
    }

    /// Returns the command prefix that gives a server its simulated disk latency.
    pub(crate) fn wrapper(&self, stores: Stores) -> Vec<String> {
        let Some((_, library)) = &self.imitation else {
            return Vec::new();
        };
        let is_fast = self.place == Place::FastDisk && stores == Stores::Decisions;
        let fsync = if is_fast { LOCAL_DISK } else { NETWORK_DISK };
        vec![
            "env".to_owned(),
            format!("LD_PRELOAD={}", library.path().display()),
            format!("FSYNC_MICROSECONDS={}", fsync.as_micros()),
        ]
    }
}
