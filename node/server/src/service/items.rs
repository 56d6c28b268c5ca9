//! The items of a batch, for its audit records: equal items share a record, and every item is counted in one record.

use claviger_core::audit::OutcomeWord;
use claviger_core::name::KeyName;
use claviger_core::policy::Operation;

/// The keys that a request is about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Keys {
    pub resource: Option<KeyName>,
    /// The key for the new ciphertext, if it is another one.
    pub destination: Option<KeyName>,
}

impl Keys {
    pub fn one(name: &KeyName) -> Self {
        Keys { resource: Some(name.clone()), destination: None }
    }

    /// The names may be the same.
    pub fn two(from: &KeyName, to: &KeyName) -> Self {
        Keys { resource: Some(from.clone()), destination: (from != to).then(|| to.clone()) }
    }
}

/// The items of one call, with their outcomes so far.
#[derive(Default)]
pub(crate) struct Items(Vec<Item>);

struct Item {
    operation: Operation,
    keys: Keys,
    outcome: Option<OutcomeWord>,
}

/// Items with the same audit record.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Alike {
    pub operation: Operation,
    pub keys: Keys,
    pub outcome: OutcomeWord,
    pub count: u64,
}

impl Items {
    /// Items without an outcome yet.
    pub fn begun(operation: Operation, keys: impl Iterator<Item = Keys>) -> Self {
        Items(keys.map(|keys| Item { operation, keys, outcome: None }).collect())
    }

    /// Notes the outcome of each item, in order.
    pub fn came_to(&mut self, outcomes: impl Iterator<Item = OutcomeWord>) {
        self.0.iter_mut().zip(outcomes).for_each(|(item, outcome)| item.outcome = Some(outcome));
    }

    /// Groups equal items, in the order in which the first of each group came. An item without an outcome gets that of the whole call.
    /// Items are compared one by one, which is fast enough for a batch.
    pub fn gathered(&self, whole: OutcomeWord) -> Vec<Alike> {
        let mut gathered: Vec<Alike> = Vec::new();
        for item in &self.0 {
            let (keys, outcome) = (&item.keys, item.outcome.unwrap_or(whole));
            match gathered.iter_mut().find(|known| known.outcome == outcome && known.keys == *keys) {
                Some(known) => known.count += 1,
                None => gathered.push(Alike { operation: item.operation, keys: keys.clone(), outcome, count: 1 }),
            }
        }
        gathered
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::error::{InvalidRequestKind, UnavailableKind};

    fn keys(name: &str) -> Keys {
        Keys::one(&format!("tenants/acme/keys/{name}").parse().unwrap())
    }

    fn told(items: &Items, whole: OutcomeWord) -> Vec<String> {
        let name = |alike: &Alike| alike.keys.resource.as_ref().map_or("none".into(), |name| name.key.to_string());
        items.gathered(whole).iter().map(|a| format!("{} {} {}", a.count, name(a), a.outcome)).collect()
    }

    #[test]
    fn every_item_is_in_one_page() {
        let about = [keys("a"), keys("b"), keys("a"), Keys::default(), keys("a")];
        let mut items = Items::begun(Operation::Decrypt, about.into_iter());
        assert_eq!(told(&items, OutcomeWord::Denied), ["3 a denied", "1 b denied", "1 none denied"]);
        let disabled = OutcomeWord::Refused(InvalidRequestKind::Disabled);
        let bad = OutcomeWord::Refused(InvalidRequestKind::BadName);
        items.came_to([OutcomeWord::Ok, disabled, disabled, bad, OutcomeWord::Ok].into_iter());
        let late = OutcomeWord::Unavailable(UnavailableKind::Deadline);
        assert_eq!(told(&items, late), ["2 a ok", "1 b disabled", "1 a disabled", "1 none bad_name"]);
    }

    #[test]
    fn what_leads_elsewhere_is_another_page() {
        let [a, b] = ["a", "b"].map(|name| format!("tenants/acme/keys/{name}").parse::<KeyName>().unwrap());
        let about = [Keys::two(&a, &b), Keys::two(&a, &a), Keys::one(&a)];
        let items = Items::begun(Operation::ReEncrypt, about.into_iter());
        assert_eq!(told(&items, OutcomeWord::Ok), ["1 a ok", "2 a ok"], "the same key is named once");
    }
}
