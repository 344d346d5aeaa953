//! Compiles the wire types without an installed protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(["dtm.proto", "kept.proto"], ["proto"])?;
    Ok(tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .build_client(false)
        .compile_fds(descriptors)?)
}
