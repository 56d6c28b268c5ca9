//! Parses the lineage that a user types to identify a cluster.

use crate::cluster::config_chain::spoken_fingerprint;
use crate::name::Lineage;
use std::str::FromStr;

/// A lineage as people type it: in hexadecimal, or in the five groups of `spoken_fingerprint`.
#[derive(Clone, Debug)]
pub struct LineageArg(String);

impl FromStr for LineageArg {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<LineageArg, &'static str> {
        let plain: String = text.chars().filter(|c| !c.is_whitespace() && *c != '-').collect();
        let good = plain.parse::<Lineage>().is_ok() || (plain.len() == 25 && plain.bytes().all(|b| b.is_ascii_digit()));
        if good {
            Ok(LineageArg(plain))
        } else {
            Err("a lineage must be 64 hexadecimal digits, or five groups of five digits")
        }
    }
}

impl LineageArg {
    /// True if the typed value identifies `lineage`.
    pub fn matches(&self, lineage: &Lineage) -> bool {
        self.0 == lineage.to_string() || self.0 == spoken_fingerprint(lineage).replace(' ', "")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lineage_arg_accepts_hex_and_spoken_fingerprint() {
        let (ours, other) = (Lineage([7; 32]), Lineage([8; 32]));
        for name in [ours.to_string(), spoken_fingerprint(&ours), spoken_fingerprint(&ours).replace(' ', "-")] {
            let named: LineageArg = name.parse().unwrap();
            assert_eq!((named.matches(&ours), named.matches(&other)), (true, false), "{name}");
        }
        assert!("12345".parse::<LineageArg>().is_err() && "".parse::<LineageArg>().is_err());
    }
}
