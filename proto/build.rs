//! Compiles the wire types without an installed protoc.

use prost::Message as _;
use std::{env, error::Error, fs, path::PathBuf};

const FILES: [&str; 10] = [
    "accede/v1/common.proto",
    "accede/v1/transactions.proto",
    "accede/v1/branches.proto",
    "accede/v1/operator.proto",
    "accede/v1/saga.proto",
    "accede/v1/cluster.proto",
    "accede/v1/messages.proto",
    "accede/v1/insight.proto",
    "accede/v1/locks.proto",
    "accede/v1/registry.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(FILES, ["proto"])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    // Server reflection serves this very file.
    fs::write(out.join("accede.bin"), descriptors.encode_to_vec())?;
    tonic_prost_build::configure()
        .bytes(".")
        .compile_fds(descriptors)?;
    Ok(())
}
