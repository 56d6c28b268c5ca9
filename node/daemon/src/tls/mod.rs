//! TLS 1.3 with certificates at both ends: reading files and certificates, verifying peers, and reloading credentials.
//!
//! Sessions are never resumed: a resumed session would skip the check of the certificate.

mod credentials;
mod expiry_warnings;
mod files;
mod live;
mod proven_chain;
mod refusals;
mod verifier;

#[cfg(test)]
pub(crate) mod forge;
#[cfg(test)]
mod tests;

pub use credentials::{Credentials, Port, identity_seed};
pub use expiry_warnings::ExpiryWarnings;
pub use files::{FileMistake, pin, static_slot, ticket};
pub use live::LiveTls;
pub use proven_chain::ProvenChain;
pub use verifier::peer_certificate;
