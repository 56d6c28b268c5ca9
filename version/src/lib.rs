//! claviger-version: the version and the commit of this build.
//!
//! It changes with every commit, and so does each crate that uses it. Only programs depend on it, and hand the values on.

/// As in `Cargo.toml`, such as `0.4.0`.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The first 12 digits of the commit; `unknown` outside of git. The variable `CLAVIGER_COMMIT` of the build overrides it.
pub const COMMIT: &str = env!("CLAVIGER_BUILD_COMMIT");

/// What `--version` prints after the program's name.
pub const VERSION_AND_COMMIT: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("CLAVIGER_BUILD_COMMIT"), ")");

/// How the PKCS #11 module names its build. It has no `--version`, so the packaging looks for this text in the library.
pub const PKCS11_MODULE: &str =
    concat!("claviger-pkcs11 ", env!("CARGO_PKG_VERSION"), " (", env!("CLAVIGER_BUILD_COMMIT"), ")");
