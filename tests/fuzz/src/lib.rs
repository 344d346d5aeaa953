//! The fuzz targets, and the properties that must hold for every input. The libFuzzer targets in
//! `tests/fuzz/libfuzzer/` and the replay in `tests/replay.rs` call the same functions.

pub mod directory;
mod dtm;
pub mod held;
mod input;
mod mutate;
pub mod mysql;
pub mod proxy;
mod random;
mod seata;
mod state;
pub mod wire;
pub mod workload;

pub use dtm::check_dtm;
pub use mutate::mutate;
pub use random::Random;
pub use seata::check_seata;
pub use state::{check_batch, check_state};

/// A fuzz target: code that parses untrusted bytes.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of the libFuzzer target and of its corpus directory.
    pub name: &'static str,
    /// Runs one input, and panics if a property is violated.
    pub check: fn(&[u8]),
    /// Generates an input from a seeded random source and two corpus inputs.
    pub make: fn(&mut Random, &[u8], &[u8]) -> Vec<u8>,
    /// Peak memory allowed for one input, in bytes, in addition to a multiple of its length.
    pub memory: u64,
}

/// All fuzz targets.
pub const TARGETS: [Target; 10] = [
    Target {
        name: "held",
        check: held::check_held,
        make: held::make_program,
        memory: 2 << 20,
    },
    Target {
        name: "mysql",
        check: mysql::check_mysql,
        make: mutate,
        memory: 1 << 18,
    },
    Target {
        name: "proxy",
        check: proxy::check_proxy,
        make: proxy::make_program,
        memory: 1 << 18,
    },
    Target {
        name: "dtm",
        check: check_dtm,
        make: mutate,
        memory: 1 << 16,
    },
    Target {
        name: "seata",
        check: check_seata,
        make: mutate,
        memory: 1 << 16,
    },
    Target {
        name: "log",
        check: directory::check_log,
        make: directory::make_program,
        memory: 8 << 20,
    },
    Target {
        name: "snapshot-file",
        check: directory::check_snapshot_file,
        make: directory::make_program,
        memory: 8 << 20,
    },
    Target {
        name: "state",
        check: check_state,
        make: mutate,
        memory: 1 << 20,
    },
    Target {
        name: "batch",
        check: check_batch,
        make: mutate,
        memory: 1 << 16,
    },
    Target {
        name: "wire",
        check: wire::check_wire,
        make: mutate,
        memory: 1 << 16,
    },
];
