//! Finds the commit that is built.

use std::env;
use std::path::Path;
use std::process::Command;

const COMMIT_BYTES_MAX: usize = 64;

fn main() {
    println!("cargo:rerun-if-env-changed=CLAVIGER_COMMIT");
    let given = env::var("CLAVIGER_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(commit_of_checkout).unwrap_or_else(|| "unknown".into());
    // It goes into a label of a metric, which is not escaped.
    let is_plain = commit.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    if !is_plain || commit.len() > COMMIT_BYTES_MAX {
        println!("cargo::error=CLAVIGER_COMMIT may hold only letters, digits and .-_, {COMMIT_BYTES_MAX} at most");
        return;
    }
    println!("cargo:rustc-env=CLAVIGER_BUILD_COMMIT={commit}");
}

fn commit_of_checkout() -> Option<String> {
    // Sources that were unpacked inside another repository must not get the commit of that one.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    // A checkout changes HEAD, and a commit changes a branch. Cargo would run this script every time for a missing path.
    let watched = ["HEAD", "refs/heads", "reftable"].map(|name| git(&["rev-parse", "--git-path", name]));
    for path in watched.into_iter().flatten().filter(|path| Path::new(path).exists()) {
        println!("cargo:rerun-if-changed={path}");
    }
    git(&["rev-parse", "HEAD"])?.get(..12).map(str::to_owned)
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim_end().to_owned())
}
