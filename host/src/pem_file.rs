//! Reads certificates and keys from PEM files. Accepts files that were joined without a line break, or that begin with
//! a byte order mark.

use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};

const BEGIN: &[u8] = b"-----BEGIN ";
const ENCRYPTED: [&[u8]; 2] = [b"-----BEGIN ENCRYPTED PRIVATE KEY", b"Proc-Type: 4,ENCRYPTED"];

/// Returns all certificates of a file, in order, or None if one of them is damaged.
pub fn parse_certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    // The parser looks for a certificate only at the beginning of a line.
    let mut lines = Vec::with_capacity(pem.len() + BEGIN.len());
    for (at, byte) in pem.iter().enumerate() {
        if pem[at..].starts_with(BEGIN) {
            lines.push(b'\n');
        }
        lines.push(*byte);
    }

    CertificateDer::pem_slice_iter(&lines).collect::<Result<_, _>>().ok()
}

/// Returns the first private key of a file. The error is a phrase that names what is missing, such as "private key".
pub fn parse_private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, &'static str> {
    let finds = |part: &[u8]| pem.windows(part.len()).position(|window| window == part);
    let begin = finds(BEGIN).unwrap_or(0);
    PrivateKeyDer::from_pem_slice(&pem[begin..]).map_err(|_| {
        let encrypted = ENCRYPTED.into_iter().any(|sign| finds(sign).is_some());
        if encrypted { "private key without a passphrase" } else { "private key" }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----";
    const KEY: &str = "-----BEGIN PRIVATE KEY-----\nAQID\n-----END PRIVATE KEY-----";

    #[test]
    fn certificates_are_found_however_they_were_joined() {
        let count = |text: String| parse_certificates(text.as_bytes()).map(|all| all.len());
        for between in ["\n", "", "\r\n", "\n\u{feff}", "\nsubject: /CN=x\n"] {
            assert_eq!(count(format!("\u{feff}{ONE}{between}{ONE}")), Some(2), "{between:?}");
        }
        assert_eq!(count("no certificate".into()), Some(0));
        assert_eq!(count(format!("{ONE}\n{}", &ONE[..40])), None, "the second one is cut off");
    }

    #[test]
    fn a_key_with_a_passphrase_is_named_as_such() {
        assert!(parse_private_key(format!("\u{feff}{KEY}\n").as_bytes()).is_ok());
        assert_eq!(parse_private_key(ONE.as_bytes()), Err("private key"));
        let encrypted = KEY.replace("PRIVATE", "ENCRYPTED PRIVATE");
        assert_eq!(parse_private_key(encrypted.as_bytes()), Err("private key without a passphrase"));
    }
}
