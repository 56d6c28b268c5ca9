//! Collects the items of a batch for the audit log. Equal items share one audit record, and every item is counted in exactly one record.

use super::versions::UsedVersions;
use claviger_core::audit::{AuditedContext, OutcomeCode};
use claviger_core::keys::ciphertext::EncryptionContext;
use claviger_core::name::KeyName;
use claviger_core::policy::Operation;

/// The keys that a request is about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyNames {
    pub resource: Option<KeyName>,
    /// The key for the new ciphertext, if it differs from the source key.
    pub destination: Option<KeyName>,
}

impl KeyNames {
    pub fn single(name: &KeyName) -> Self {
        KeyNames { resource: Some(name.clone()), destination: None }
    }

    /// Names a source key and a destination key. Both may be the same key.
    pub fn pair(from: &KeyName, to: &KeyName) -> Self {
        KeyNames { resource: Some(from.clone()), destination: (from != to).then(|| to.clone()) }
    }
}

/// What an audit record says about the keys of a request or of an item.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AuditedKeys {
    pub context: Option<AuditedContext>,
    pub names: KeyNames,
    pub versions: UsedVersions,
}

impl AuditedKeys {
    /// `audited_names` selects the pairs of the encryption context that are recorded.
    pub fn new(names: KeyNames, context: &EncryptionContext, audited_names: &[String]) -> Self {
        AuditedKeys { context: AuditedContext::select(context, audited_names), names, versions: [0, 0] }
    }
}

/// The items of one call, with their outcomes so far.
#[derive(Default)]
pub(crate) struct AuditItems(Vec<AuditItem>);

struct AuditItem {
    operation: Operation,
    keys: AuditedKeys,
    outcome: Option<OutcomeCode>,
}

/// Items with the same audit record.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AuditItemGroup {
    pub operation: Operation,
    pub keys: AuditedKeys,
    pub outcome: OutcomeCode,
    pub count: u64,
}

impl AuditItems {
    /// Creates the items. They have no outcome yet.
    pub fn new(operation: Operation, keys: impl Iterator<Item = AuditedKeys>) -> Self {
        AuditItems(keys.map(|keys| AuditItem { operation, keys, outcome: None }).collect())
    }

    pub fn first_with_key(&self) -> Option<&AuditedKeys> {
        self.0.iter().map(|item| &item.keys).find(|keys| keys.names.resource.is_some())
    }

    /// Notes the outcome of each item and the key versions that it used, in order.
    pub fn set_outcomes(&mut self, outcomes: impl Iterator<Item = (OutcomeCode, UsedVersions)>) {
        for (item, (outcome, versions)) in self.0.iter_mut().zip(outcomes) {
            item.outcome = Some(outcome);
            item.keys.versions = versions;
        }
    }

    /// Groups equal items, in order of first appearance. An item without an outcome gets the outcome of the whole call. Items are
    /// compared one by one, which is fast enough for a batch.
    pub fn group_equal_items(&self, call_outcome: OutcomeCode) -> Vec<AuditItemGroup> {
        let mut groups: Vec<AuditItemGroup> = Vec::new();
        for item in &self.0 {
            let keys = &item.keys;
            let outcome = item.outcome.unwrap_or(call_outcome);
            match groups.iter_mut().find(|group| group.outcome == outcome && group.keys == *keys) {
                Some(group) => group.count += 1,
                None => {
                    groups.push(AuditItemGroup { operation: item.operation, keys: keys.clone(), outcome, count: 1 })
                }
            }
        }

        groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::error::{InvalidRequestKind, UnavailableKind};

    fn key_names(name: &str) -> KeyNames {
        KeyNames::single(&format!("tenants/acme/keys/{name}").parse().unwrap())
    }

    fn items_with_keys<const N: usize>(operation: Operation, keys: [KeyNames; N]) -> AuditItems {
        AuditItems::new(operation, keys.into_iter().map(|names| AuditedKeys { names, ..AuditedKeys::default() }))
    }

    fn describe_groups(items: &AuditItems, call_outcome: OutcomeCode) -> Vec<String> {
        let name = |group: &AuditItemGroup| {
            group.keys.names.resource.as_ref().map_or("none".into(), |name| name.key.to_string())
        };
        items.group_equal_items(call_outcome).iter().map(|a| format!("{} {} {}", a.count, name(a), a.outcome)).collect()
    }

    #[test]
    fn every_item_is_counted_in_exactly_one_audit_record() {
        let item_keys = [key_names("a"), key_names("b"), key_names("a"), KeyNames::default(), key_names("a")];
        let mut items = items_with_keys(Operation::Decrypt, item_keys);
        assert_eq!(describe_groups(&items, OutcomeCode::Denied), ["3 a denied", "1 b denied", "1 none denied"]);
        let disabled = OutcomeCode::Refused(InvalidRequestKind::Disabled);
        let bad = OutcomeCode::Refused(InvalidRequestKind::BadName);
        items.set_outcomes(
            [OutcomeCode::Ok, disabled, disabled, bad, OutcomeCode::Ok].into_iter().map(|code| (code, [0, 0])),
        );
        let late = OutcomeCode::Unavailable(UnavailableKind::Deadline);
        assert_eq!(describe_groups(&items, late), ["2 a ok", "1 b disabled", "1 a disabled", "1 none bad_name"]);
    }

    #[test]
    fn item_with_another_destination_gets_its_own_audit_record() {
        let [a, b] = ["a", "b"].map(|name| format!("tenants/acme/keys/{name}").parse::<KeyName>().unwrap());
        let item_keys = [KeyNames::pair(&a, &b), KeyNames::pair(&a, &a), KeyNames::single(&a)];
        let items = items_with_keys(Operation::ReEncrypt, item_keys);
        assert_eq!(describe_groups(&items, OutcomeCode::Ok), ["1 a ok", "2 a ok"], "the same key is named once");
    }
}
