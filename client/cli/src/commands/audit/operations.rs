//! Maps the options `--operation` and `--rights` to operations, using the table of all operations.

use crate::failure::Failure;
use claviger_client::v1;
use claviger_core::audit::OutcomeCode;
use claviger_core::policy::{AuditCategory, Operation};

/// Returns the operations that a word on the command line selects.
pub fn operations_for_word(word: &str) -> Result<Vec<Operation>, Failure> {
    let plain = normalize(word);
    let is_meant = |call: Operation| match plain.as_str() {
        // The table of operations classifies `ReEncrypt` as a decryption, but it is an encryption too.
        "encrypt" => call.audit_category() == AuditCategory::Encryption || call == Operation::ReEncrypt,
        "decrypt" => call.audit_category() == AuditCategory::Decryption,
        name => call.as_str().eq_ignore_ascii_case(name),
    };

    // Also search for batch calls: if a whole batch is denied, its items get no records of their own. See `repeats_its_items`. Omit
    // `BatchSign`, because older nodes refuse that name, and newer nodes add it to the search themselves.
    let is_meant_batch =
        |call: Operation| call != Operation::BatchSign && item_of_batch(call.as_str()).is_some_and(is_meant);
    let meant: Vec<Operation> =
        Operation::ALL.iter().copied().filter(|call| is_meant(*call) || is_meant_batch(*call)).collect();

    if meant.is_empty() {
        let all: Vec<&str> = Operation::ALL.iter().map(|call| call.as_str()).collect();
        return Err(Failure::new(format!("--operation: there is no call named {word}"))
            .with_next_step(format!("one of {}", all.join(", "))));
    }
    Ok(meant)
}

/// Returns the operations that change access rights. Below feature level 7, omits the newer operations, because nodes refuse their
/// names.
pub fn access_operations(has_level_7: bool) -> impl Iterator<Item = Operation> {
    Operation::ALL.iter().copied().filter(move |call| match has_level_7 {
        true => call.audit_category().changes_access(),
        false => call.audit_category() == AuditCategory::RoleChange,
    })
}

/// Returns a hint for each batch operation in the search whose items the search would miss. Items are recorded under a different
/// operation name than their batch.
pub fn explain_batch_operations(search: &v1::AuditSearch) -> impl Iterator<Item = String> {
    search.operations.iter().filter_map(|batch| {
        let item = item_of_batch(batch)?.as_str();
        let is_searched = search.operations.iter().any(|name| name == item);
        (!is_searched).then(|| format!("the items of a {batch} are recorded as {item}; --operation {item} finds them"))
    })
}

/// Returns true if `record` is a batch record that need not be shown. This is the case if `words` select only the operation of the
/// batch's items, and the items have their own records.
pub fn repeats_its_items(record: &v1::AuditPage, words: &[String]) -> bool {
    !words.is_empty()
        && item_of_batch(&record.operation).is_some()
        && record.outcome != OutcomeCode::Denied.to_string()
        && !words.iter().any(|word| normalize(word).eq_ignore_ascii_case(&record.operation))
}

fn normalize(word: &str) -> String {
    word.to_lowercase().replace(['-', '_'], "")
}

fn item_of_batch(name: &str) -> Option<Operation> {
    Operation::from_name(name.strip_prefix("Batch")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn word_ignores_case_and_separators() {
        assert_eq!(operations_for_word("rotate-key").unwrap(), [Operation::RotateKey]);
        assert_eq!(operations_for_word("RotateKey").unwrap(), [Operation::RotateKey]);
        assert!(operations_for_word("rotate").unwrap_err().next.unwrap().contains("RotateKey"));
    }

    #[test]
    fn groups_have_every_call_that_is_named_after_them() {
        for word in ["Encrypt", "Decrypt"] {
            let group = operations_for_word(word).unwrap();
            for call in Operation::ALL.iter().filter(|call| call.as_str().contains(word)) {
                assert!(group.contains(call), "{call:?}");
            }
        }
    }

    #[test]
    fn search_for_signatures_names_no_call_that_older_nodes_refuse() {
        assert_eq!(operations_for_word("sign").unwrap(), [Operation::Sign]);
        assert_eq!(operations_for_word("batch-sign").unwrap(), [Operation::BatchSign]);
    }

    #[test]
    fn access_includes_security_keys() {
        assert!(access_operations(true).any(|call| call == Operation::AddSecurityKey));
    }
}
