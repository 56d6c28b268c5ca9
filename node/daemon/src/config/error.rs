//! Errors in the configuration, with their locations.

use std::{fmt, path::Path};

/// One error in the configuration. It says what was expected, but never the given value, which may be a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigFileError {
    /// Where the error is: `file:line`, `file`, or the name of an environment variable.
    pub location: String,
    /// `section.key`; empty if the error concerns the whole file.
    pub key: String,
    /// What is wrong, and what was expected.
    pub message: String,
}

impl ConfigFileError {
    pub fn for_file(file: &Path, message: String) -> Self {
        ConfigFileError { location: file.display().to_string(), key: String::new(), message }
    }
}

impl fmt::Display for ConfigFileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.key.as_str() {
            "" => write!(f, "{}: {}", self.location, self.message),
            key => write!(f, "{}: {key}: {}", self.location, self.message),
        }
    }
}

/// All errors, printed one per line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigFileErrors(pub Vec<ConfigFileError>);

impl fmt::Display for ConfigFileErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, error) in self.0.iter().enumerate() {
            if index > 0 {
                writeln!(f)?;
            }
            write!(f, "{error}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigFileErrors {}

/// Returns the candidate with the smallest edit distance from `word`, if it is close enough to suggest a typo.
pub(super) fn closest_match<'c>(word: &str, candidates: impl Iterator<Item = &'c str>) -> Option<&'c str> {
    let (distance, nearest) = candidates.map(|candidate| (edit_distance(word, candidate), candidate)).min()?;
    (distance <= 1 + word.len() / 3).then_some(nearest)
}

/// Levenshtein distance, in bytes.
fn edit_distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.bytes().enumerate() {
            let change = diagonal + usize::from(x != y);
            diagonal = row[j + 1];
            row[j + 1] = change.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closest_match_suggests_the_intended_name() {
        let known = ["data_dir", "id", "cluster", "region"];
        assert_eq!(closest_match("datadir", known.into_iter()), Some("data_dir"));
        assert_eq!(closest_match("clutser", known.into_iter()), Some("cluster"));
        assert_eq!(closest_match("verbose", known.into_iter()), None);
        assert_eq!(edit_distance("kitten", "sitting"), 3);
    }
}
