//! Random bytes from the operating system, through the TLS provider's generator.

use claviger_core::drbg::Fresh;

pub fn fresh_random_bytes<const N: usize>() -> Fresh<N> {
    let mut bytes = [0; N];
    let generator = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    generator.fill(&mut bytes).expect("the system has randomness");
    Fresh::from_entropy(bytes)
}
