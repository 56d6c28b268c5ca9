//! Random bytes for request ids, pauses and the choice of a node.

/// `N` random bytes from the TLS provider's generator.
pub(crate) fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    let generator = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    generator.fill(&mut bytes).expect("the system has randomness");
    bytes
}
