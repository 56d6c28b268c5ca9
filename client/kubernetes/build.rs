//! Compiles `kms.proto`, without protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=kms.proto");
    let builder = tonic_prost_build::configure().btree_map(".").emit_rerun_if_changed(false);
    Ok(builder.compile_fds(protox::compile(["kms.proto"], ["."])?)?)
}
