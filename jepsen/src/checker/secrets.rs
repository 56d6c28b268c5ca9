//! Finds the run's known secrets in logs and files, in the encodings that a careless log line would use.

use crate::workload::{KEY_MATERIAL, PLAINTEXT};
use data_encoding::{BASE64, HEXLOWER, HEXUPPER};
use memchr::memmem::Finder;

pub struct SecretFinder {
    /// The byte patterns to search for, each with a description that does not reveal the secret.
    needles: Vec<(String, Finder<'static>)>,
}

impl SecretFinder {
    /// Searches for `secrets`, and for those of the workloads.
    pub fn new(secrets: &[String]) -> SecretFinder {
        let own = [("the plaintext".to_owned(), PLAINTEXT), ("the KMIP object's key".to_owned(), KEY_MATERIAL)];
        let given = secrets.iter().zip(1..).map(|(secret, number)| (format!("secret {number} of run.json"), &**secret));
        let mut needles = Vec::new();
        for (name, secret) in own.into_iter().chain(given) {
            let bytes = secret.as_bytes();
            let encodings = [
                ("in clear", secret.to_owned()),
                ("in hexadecimal", HEXLOWER.encode(bytes)),
                ("in hexadecimal", HEXUPPER.encode(bytes)),
                // Whole groups of three bytes only: the last characters depend on what follows.
                ("in base64", BASE64.encode(&bytes[..bytes.len() / 3 * 3])),
                ("as a list of numbers", format!("{bytes:?}").trim_matches(['[', ']']).to_owned()),
            ];
            needles.extend(encodings.map(|(how, text)| (format!("{name} {how}"), Finder::new(&text).into_owned())));
        }
        SecretFinder { needles }
    }

    /// Describes each secret in `content`.
    pub fn find(&self, content: &[u8]) -> impl Iterator<Item = &str> {
        self.needles.iter().filter(move |(_, finder)| finder.find(content).is_some()).map(|(name, _)| name.as_str())
    }
}
