//! Generates server traits whose methods answer `UNIMPLEMENTED` by default. The traits of `claviger-proto` have no defaults, so that
//! a real node cannot forget an RPC.

const PROTO: &str = "../../../proto/proto";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed={PROTO}");
    let files = ["cluster", "crypto", "keys", "roles", "seal"].map(|name| format!("claviger/v1/{name}.proto"));
    tonic_prost_build::configure()
        .build_client(false)
        .generate_default_stubs(true)
        .extern_path(".claviger.v1", "::claviger_proto::v1")
        .compile_fds(protox::compile(files, [PROTO])?)?;
    Ok(())
}
