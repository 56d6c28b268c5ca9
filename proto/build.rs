//! Compiles every `.proto` of this crate, without protoc, and writes a type for each RPC.

#[path = "src/extensible.rs"]
mod extensible;

use protox::prost_reflect::{DescriptorPool, MethodDescriptor};
use std::{env, error::Error, fmt::Write, fs, path::PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    let mut files = Vec::new();
    for folder in ["proto/claviger/v1", "proto/claviger/peer/v1"] {
        println!("cargo:rerun-if-changed={folder}");
        for entry in fs::read_dir(folder)? {
            files.push(entry?.path());
        }
    }
    files.sort();

    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_source_info(true).include_imports(true).open_files(&files)?;
    let descriptors = compiler.file_descriptor_set();

    let out = PathBuf::from(env::var("OUT_DIR")?);
    // Encoding `descriptors` would drop our method options.
    fs::write(out.join("descriptor.bin"), compiler.encode_file_descriptor_set())?;
    fs::write(out.join("rpc.rs"), generate_rpc_types(&compiler.descriptor_pool())?)?;

    let mut builder = tonic_prost_build::configure().bytes(".").btree_map(".").emit_rerun_if_changed(false);
    for (name, message) in extensible::request_messages(&descriptors, extensible::MESSAGES_OF_0_3_0) {
        // Without a leading dot, a path matches this type alone, and not the types inside it.
        builder = builder.message_attribute(&name, "#[non_exhaustive]");
        for oneof in &message.oneof_decl {
            builder = builder.enum_attribute(format!("{name}.{}", oneof.name()), "#[non_exhaustive]");
        }
    }
    builder.compile_fds(descriptors)?;
    Ok(())
}

/// The generated part of `src/rpc.rs`.
fn generate_rpc_types(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let mut code = String::new();
    let mut policies = String::new();
    for service in pool.services().filter(|service| service.package_name() == "claviger.v1") {
        for method in service.methods() {
            let name = method.name();
            let request = method.input();
            let response = method.output();

            writeln!(policies, "({name}::PATH, {name}::RETRY),")?;
            writeln!(code, "pub struct {name};\nimpl Rpc for {name} {{")?;
            writeln!(code, "type Request = v1::{};\ntype Response = v1::{};", request.name(), response.name())?;
            writeln!(code, "const PATH: &str = \"/{}/{name}\";", service.full_name())?;
            writeln!(code, "const RETRY: RetryPolicy = RetryPolicy::{};", read_retry_policy(&method)?)?;

            if request.get_field_by_name("request_id").is_some() {
                code += "fn request_id(r: &mut Self::Request) -> Option<&mut Bytes> { Some(&mut r.request_id) }\n";
            }
            if request.get_field_by_name("read").is_some() {
                code += "fn read(r: &mut Self::Request) -> Option<&mut Option<ReadOptions>> { Some(&mut r.read) }\n";
            }
            if response.get_field_by_name("revision").is_some() {
                code += "fn revision(r: &Self::Response) -> u64 { r.revision }\n";
            }
            code += "}\n";
        }
    }

    code += "/// The path and the retry policy of every RPC.\n";
    writeln!(code, "pub const RETRY_POLICIES: &[(&str, RetryPolicy)] = &[\n{policies}];")?;
    Ok(code)
}

/// The Rust name of the method's `RetryPolicy`.
fn read_retry_policy(method: &MethodDescriptor) -> Result<&'static str, String> {
    let option = method.parent_pool().get_extension_by_name("claviger.v1.retry");
    match option.and_then(|option| method.options().get_extension(&option).as_enum_number()) {
        Some(1) => Ok("Always"),
        Some(2) => Ok("Sequential"),
        Some(3) => Ok("OnlyIfUnsent"),
        _ => Err(format!("{} has no retry policy: add `option (retry)`, see common.proto", method.full_name())),
    }
}
