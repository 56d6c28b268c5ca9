//! How people name a cluster.

use crate::config_chain::read_aloud;
use crate::name::Lineage;
use std::str::FromStr;

/// A lineage as people type it: in hexadecimal, or in the five groups of `spoken_fingerprint`.
#[derive(Clone, Debug)]
pub struct Named(String);

impl FromStr for Named {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Named, &'static str> {
        let plain: String = text.chars().filter(|c| !c.is_whitespace() && *c != '-').collect();
        let good = plain.parse::<Lineage>().is_ok() || (plain.len() == 25 && plain.bytes().all(|b| b.is_ascii_digit()));
        if good { Ok(Named(plain)) } else { Err("wanted 64 hexadecimal digits, or five groups of five digits") }
    }
}

impl Named {
    /// True if `lineage` is this cluster.
    pub fn is(&self, lineage: &Lineage) -> bool {
        self.0 == lineage.to_string() || self.0 == read_aloud(lineage).replace(' ', "")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_named_by_its_lineage_written_or_read_aloud() {
        let (ours, other) = (Lineage([7; 32]), Lineage([8; 32]));
        for name in [ours.to_string(), read_aloud(&ours), read_aloud(&ours).replace(' ', "-")] {
            let named: Named = name.parse().unwrap();
            assert_eq!((named.is(&ours), named.is(&other)), (true, false), "{name}");
        }
        assert!("12345".parse::<Named>().is_err() && "".parse::<Named>().is_err());
    }
}
