//! Checks that the generated protobuf code is up to date, and regenerates it if `BLESS` is set. The
//! code is committed so that users do not have to build a protobuf compiler.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use prost::Message as _;
use tonic_prost_build::{Builder, configure};

const ACCEDE: [&str; 16] = [
    "accede/v1/common.proto",
    "accede/v1/transactions.proto",
    "accede/v1/databases.proto",
    "accede/v1/pools.proto",
    "accede/v1/turns.proto",
    "accede/v1/branches.proto",
    "accede/v1/operator.proto",
    "accede/v1/saga.proto",
    "accede/v1/cluster.proto",
    "accede/v1/messages.proto",
    "accede/v1/insight.proto",
    "accede/v1/locks.proto",
    "accede/v1/registry.proto",
    "accede/v1/actions.proto",
    "accede/v1/calls.proto",
    "accede/v1/processes.proto",
];

#[test]
fn generated_code_is_current() -> Result<()> {
    let accede = configure().bytes(".").skip_debug([".accede.v1.Holder"]);
    check("proto", &ACCEDE, accede, Some("accede.bin"))?;
    let dtm = configure().bytes(".").btree_map(".").build_client(false);
    check("proto/dtm", &["dtm.proto", "kept.proto"], dtm, None)?;
    // The shop example's messages also get serde support, because its Java and Go versions accept
    // them as JSON.
    let json = "#[derive(serde::Serialize, serde::Deserialize)]";
    let shop = configure().message_attribute(".", json);
    check("examples/shop/api", &["shop/v1/shop.proto"], shop, None)
}

/// Generates a package's code and compares it with the committed code. `reflection` names the file
/// for the descriptors that server reflection serves.
fn check(package: &str, files: &[&str], builder: Builder, reflection: Option<&str>) -> Result<()> {
    let root = PathBuf::from_iter([env!("CARGO_MANIFEST_DIR"), "..", package]);
    let (committed, scratch) = (root.join("src/generated"), tempfile::tempdir()?);
    let out = match std::env::var_os("BLESS") {
        Some(_) => &committed,
        None => scratch.path(),
    };
    let descriptors = protox::compile(files, [root.join("proto")])?;
    if let Some(name) = reflection {
        fs::write(out.join(name), descriptors.encode_to_vec())?;
    }
    let builder = builder.out_dir(out).emit_rerun_if_changed(false);
    builder.compile_fds(descriptors)?;
    ensure!(
        contents(out)? == contents(&committed)?,
        "{package}/src/generated does not match {package}/proto; run ./dev bless"
    );
    Ok(())
}

fn contents(folder: &Path) -> Result<BTreeMap<OsString, Vec<u8>>> {
    let read = |entry: fs::DirEntry| Ok((entry.file_name(), fs::read(entry.path())?));
    fs::read_dir(folder)?.map(|entry| read(entry?)).collect()
}
