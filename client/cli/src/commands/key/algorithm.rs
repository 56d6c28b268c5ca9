//! Parses `--algorithm`. If the user types another product's name for an algorithm, suggests our name.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue};
use claviger_core::algorithm::Algorithm;
use std::ffi::OsStr;
use std::sync::LazyLock;

/// The algorithm names, except those that only `key import-transit` uses.
static NAMES: LazyLock<Vec<String>> = LazyLock::new(|| {
    Algorithm::ALL.iter().filter(|known| !known.is_transit()).map(|known| known.as_str().to_lowercase()).collect()
});

/// Maps parts of the algorithm names of Vault, AWS, OpenSSL and JOSE to the words in our names.
const SYNONYMS: [(&str, &str); 13] = [
    ("ecdsa", "ec sign"),
    ("eddsa", "ec sign ed"),
    ("ecc", "ec"),
    ("es", "ec sign"),
    ("rs", "rsa sign pkcs"),
    ("ps", "rsa sign pss"),
    ("hs", "hmac"),
    ("rsassa", "rsa sign"),
    ("rsaes", "rsa decrypt"),
    ("prime", "p"),
    ("mldsa", "ml dsa"),
    ("mlkem", "ml kem"),
    ("symmetric", "aes gcm"),
];

/// Replaces clap's suggestion, which compares letters: for `ecdsa-p256` it suggests `ecdh_p256`, a key that cannot
/// sign.
#[derive(Clone)]
struct AlgorithmParser;

pub fn algorithm_parser() -> impl TypedValueParser<Value = Algorithm> {
    AlgorithmParser.try_map(|name| match name.to_uppercase().as_str() {
        "ED25519" => Ok(Algorithm::EcSignEd25519),
        name => Algorithm::from_label(name).ok_or("unknown"),
    })
}

fn algorithm_values() -> impl Iterator<Item = PossibleValue> {
    NAMES.iter().map(|name| PossibleValue::new(name.as_str()).aliases((name == "ec_sign_ed25519").then_some("ed25519")))
}

impl TypedValueParser for AlgorithmParser {
    type Value = String;

    fn parse_ref(
        &self,
        command: &clap::Command,
        arg: Option<&clap::Arg>,
        typed: &OsStr,
    ) -> Result<String, clap::Error> {
        PossibleValuesParser::new(algorithm_values()).parse_ref(command, arg, typed).map_err(|mut error| {
            error.remove(ContextKind::SuggestedValue);
            let similar = find_similar_names(&typed.to_string_lossy());
            if !similar.is_empty() {
                error.remove(ContextKind::ValidValue);
                error.insert(ContextKind::SuggestedValue, ContextValue::Strings(similar));
            }
            error
        })
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(algorithm_values()))
    }
}

/// The names that share the most words and numbers with `typed`. A shared number alone does not count.
fn find_similar_names(typed: &str) -> Vec<String> {
    let typed = typed.to_lowercase();
    let ours = |part| SYNONYMS.iter().find(|(theirs, _)| *theirs == part).map_or(part, |(_, ours)| *ours).split(' ');
    let wanted: Vec<&str> = split_words_and_numbers(&typed).flat_map(ours).collect();
    let score = |name: &str| {
        let shared: Vec<&str> =
            wanted.iter().copied().filter(|part| split_words_and_numbers(name).any(|own| own == *part)).collect();
        if shared.iter().any(|part| part.starts_with(char::is_alphabetic)) { shared.len() } else { 0 }
    };
    let best = NAMES.iter().map(|name| score(name)).max().filter(|best| *best > 0);
    NAMES.iter().filter(|name| Some(score(name)) == best).cloned().collect()
}

/// Splits `name` into sequences of letters and sequences of digits.
fn split_words_and_numbers(name: &str) -> impl Iterator<Item = &str> {
    let runs = name.as_bytes().chunk_by(|a, b| {
        (a.is_ascii_digit() && b.is_ascii_digit()) || (a.is_ascii_alphabetic() && b.is_ascii_alphabetic())
    });
    runs.filter(|run| run[0].is_ascii_alphanumeric()).filter_map(|run| std::str::from_utf8(run).ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Cli;
    use clap::Parser;

    #[test]
    fn parser_suggests_an_equivalent_algorithm() {
        for (typed, wanted) in [
            ("ES384", "ec_sign_p384_sha384"),
            ("EdDSA", "ec_sign_ed25519"),
            ("ecdh-p256", "ecdh_p256"),
            ("aes256-gcm96", "aes_256_gcm"),
            ("HS512", "hmac_sha512"),
            ("ml-dsa-65", "pq_sign_ml_dsa_65"),
            ("p256", "ec_sign_p256_sha256 ecdh_p256"),
            (
                "rsa-2048",
                "rsa_sign_pss_2048_sha256 rsa_sign_pkcs1_2048_sha256 rsa_decrypt_oaep_2048_sha256 rsa_sign_2048 rsa_decrypt_oaep_2048",
            ),
            ("secp256k1", "ec_sign_secp256k1_sha256"),
            ("brainpool", ""),
        ] {
            assert_eq!(find_similar_names(typed).join(" "), wanted, "{typed}");
        }
        let refused = Cli::try_parse_from("claviger key create k --algorithm ecdsa-p256".split(' '));
        let message = refused.err().unwrap().to_string();
        assert!(message.contains("'ec_sign_p256_sha256'") && !message.contains("ecdh"), "{message}");
    }
}
