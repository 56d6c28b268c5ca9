//! Sample keys and signatures for tests and fuzzing. `ssh-keygen` of OpenSSH 9.2 wrote them, using the security key in the test
//! harness's `security_key.c`.

use super::SshPublicKey;
use data_encoding::BASE64;

pub const MESSAGE: &[u8] = b"a call\n";

/// An Ed25519 key and an ECDSA key, each with its signature of [`MESSAGE`].
pub fn keys_and_signatures() -> [(SshPublicKey, Vec<u8>); 2] {
    let files = [
        (include_str!("samples/ed25519.pub"), include_str!("samples/ed25519.sig")),
        (include_str!("samples/ecdsa.pub"), include_str!("samples/ecdsa.sig")),
    ];
    files.map(|(key, signature)| {
        (key.parse().expect("a public key"), BASE64.decode(signature.replace('\n', "").as_bytes()).expect("Base64"))
    })
}
