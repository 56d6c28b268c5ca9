//! Checks that every version of a key in an HSM has its own object in the token, and that only this object signs or encrypts for it.

use super::{Invariant, Violations};
use crate::hsm_token::TOKEN_ALGORITHM;
use claviger_core::crypto::hsm_key::HsmKey;
use claviger_core::crypto::private::SignInput;
use claviger_core::keys::ciphertext::Ciphertext;
use claviger_core::keys::key::KeyVersion;
use claviger_core::keys::material::Origin;
use claviger_core::name::{KeyName, NodeId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Follows the objects of the token. An `id` is an object's `CKA_ID`.
pub struct HsmKeyChecker {
    violations: Arc<Violations>,
    objects: Mutex<BTreeMap<Vec<u8>, ObjectHistory>>,
    /// Every set of voters that a node's member list has had.
    voter_sets: Mutex<BTreeSet<BTreeSet<NodeId>>>,
}

#[derive(Default)]
struct ObjectHistory {
    /// `None` if the token never held the object.
    key: Option<HsmKey>,
    is_committed: bool,
    discarded_by: Option<NodeId>,
    /// When each node last used the object itself, and not a wrong one.
    signers: BTreeMap<NodeId, Duration>,
    /// All that the object has computed for derivations.
    hmacs: BTreeSet<[u8; 32]>,
}

impl HsmKeyChecker {
    /// A checker for an empty token.
    pub fn new(violations: Arc<Violations>) -> Self {
        HsmKeyChecker { violations, objects: Mutex::default(), voter_sets: Mutex::default() }
    }

    /// Records that the token has generated a key.
    pub fn record_object(&self, key: &HsmKey) {
        self.objects.lock().entry(key.id.clone()).or_default().key = Some(key.clone());
    }

    /// Records that the HSM of `node` has used the right object.
    pub fn record_signer(&self, node: NodeId, id: &[u8], at: Duration) {
        self.objects.lock().entry(id.to_vec()).or_default().signers.insert(node, at);
    }

    /// Records an output of the right object.
    pub fn record_hmac(&self, id: &[u8], output: &[u8; 32]) {
        self.objects.lock().entry(id.to_vec()).or_default().hmacs.insert(*output);
    }

    /// Records the voters in a node's member list.
    pub fn track_voters(&self, voters: BTreeSet<NodeId>) {
        self.voter_sets.lock().insert(voters);
    }

    /// Records that a node deletes an object. Its version may turn out to be committed only later.
    pub fn record_discard(&self, node: NodeId, id: &[u8]) {
        self.update_and_check_object(id, |object| object.discarded_by = Some(node));
    }

    /// Records that a committed version stands for an object.
    pub fn record_commit(&self, id: &[u8]) {
        self.update_and_check_object(id, |object| object.is_committed = true);
    }

    fn update_and_check_object(&self, id: &[u8], update: impl FnOnce(&mut ObjectHistory)) {
        let mut objects = self.objects.lock();
        let object = objects.entry(id.to_vec()).or_default();
        update(object);
        if object.is_committed {
            self.violations.report_unless(Invariant::HsmKeys, object.discarded_by.is_none(), || {
                let node = object.discarded_by.map_or(0, |node| node.0);
                format!("node {node} deletes object {} of a committed version", hex::encode(id))
            });
        }
    }

    /// Checks the committed versions of a key that was created in the HSM.
    pub fn check_versions(&self, name: &KeyName, versions: &[KeyVersion]) {
        for version in versions {
            self.violations.report_unless(Invariant::HsmKeys, version.origin.is_in_hsm(), || {
                format!("version {} of {name} is in software", version.number)
            });
            if version.origin == Origin::GeneratedInHsm {
                self.record_commit(&version.material.0);
            }
        }
    }

    /// Checks an acknowledged change that adds or promotes a version. `since`: when it was first requested. The voters may have
    /// changed meanwhile, so a majority of any set of voters counts.
    pub fn check_most_voters_signed(&self, id: &[u8], since: Duration) {
        let signers = self.objects.lock().get(id).map(|object| object.signers.clone()).unwrap_or_default();
        let signers: BTreeSet<NodeId> =
            signers.into_iter().filter(|(_, at)| *at >= since).map(|(node, _)| node).collect();
        let is_majority = |voters: &BTreeSet<NodeId>| 2 * voters.intersection(&signers).count() > voters.len();
        self.violations.report_unless(Invariant::HsmKeys, self.voter_sets.lock().iter().any(is_majority), || {
            format!("a change relies on object {}, but only {signers:?} have signed with it", hex::encode(id))
        });
    }

    /// Checks a signature that a node has returned for the version that stands for object `id`.
    pub fn check_signature(&self, id: &[u8], input: &SignInput, signature: &[u8]) {
        let verifies = |key: HsmKey| key.verify(TOKEN_ALGORITHM, (input, Default::default()), signature).is_ok();
        self.violations.report_unless(Invariant::HsmKeys, self.find_key(id).is_some_and(verifies), || {
            format!("an acknowledged signature is not from object {}", hex::encode(id))
        });
    }

    /// Checks a ciphertext that a node has returned for the version that stands for object `id`.
    pub fn check_ciphertext(&self, id: &[u8], ciphertext: &[u8]) {
        let commitment = Ciphertext::parse(ciphertext).map(|parsed| parsed.header().commitment);
        let is_from_object =
            |commitment| self.objects.lock().get(id).is_some_and(|object| object.hmacs.contains(&commitment));

        self.violations.report_unless(Invariant::HsmKeys, commitment.is_ok_and(is_from_object), || {
            format!("the key of an acknowledged ciphertext is not from object {}", hex::encode(id))
        });
    }

    /// Checks a public key that a node has returned for the version that stands for object `id`.
    pub fn check_public_key(&self, id: &[u8], der: &[u8]) {
        let is_equal = self.find_key(id).is_some_and(|key| key.public_key == der);
        self.violations.report_unless(Invariant::HsmKeys, is_equal, || {
            format!("a version's public key differs from the public key of object {}", hex::encode(id))
        });
    }

    fn find_key(&self, id: &[u8]) -> Option<HsmKey> {
        self.objects.lock().get(id)?.key.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::run_with_empty_violations;
    use claviger_core::crypto::hsm_key::HsmExport;
    use claviger_core::crypto::private::PrivateKey;
    use claviger_core::name::MaterialId;
    use claviger_core::secret::SecretBytes;
    use claviger_core::time::UnixMs;

    const ID: [u8; 8] = [7; 8];

    fn count_violations_after(history: impl FnOnce(&HsmKeyChecker)) -> usize {
        run_with_empty_violations(|violations| {
            history(&HsmKeyChecker::new(violations.clone()));
            violations.to_vec().len()
        })
    }

    fn commit_version(checker: &HsmKeyChecker, origin: Origin) {
        let version = KeyVersion { origin, ..KeyVersion::new(1, MaterialId(ID), UnixMs(0)) };
        checker.check_versions(&"tenants/acme/keys/release".parse().unwrap(), &[version]);
    }

    #[test]
    fn object_of_committed_version_must_not_be_deleted_before_or_after() {
        let count = |before: &[u8], after: &[u8]| {
            count_violations_after(|checker| {
                checker.record_discard(NodeId(1), before);
                commit_version(checker, Origin::GeneratedInHsm);
                checker.record_discard(NodeId(1), after);
            })
        };
        assert_eq!([count(b"one", b"another"), count(&ID, b"another"), count(b"one", &ID)], [0, 1, 1]);
    }

    #[test]
    fn version_in_software_is_reported() {
        let count = |origin| count_violations_after(|checker| commit_version(checker, origin));
        assert_eq!([Origin::AttachedInHsm, Origin::Generated].map(count), [0, 1]);
    }

    #[test]
    fn only_signatures_of_voters_since_the_request_count() {
        let count = |signed: [(u64, u64); 2]| {
            count_violations_after(|checker| {
                checker.track_voters([1, 2, 3].map(NodeId).into());
                for (node, at) in signed {
                    checker.record_signer(NodeId(node), &ID, Duration::from_secs(at));
                }
                checker.check_most_voters_signed(&ID, Duration::from_secs(10));
            })
        };
        assert_eq!([[(1, 10), (3, 12)], [(1, 10), (4, 12)], [(1, 9), (3, 12)]].map(count), [0, 1, 1]);
    }

    #[test]
    fn signature_and_public_key_must_belong_to_the_object() {
        let key = |seed| PrivateKey::parse(TOKEN_ALGORITHM, &SecretBytes::from_vec(vec![seed; 32])).unwrap();
        let count = |seed| {
            count_violations_after(|checker| {
                let input = SignInput::Data(b"a release".to_vec());
                checker.record_object(&HsmKey {
                    id: ID.to_vec(),
                    public_key: key(1).public_key().to_vec(),
                    export: HsmExport::Never,
                });
                checker.check_signature(&ID, &input, &key(seed).sign(&input, Default::default()).unwrap());
                checker.check_public_key(&ID, key(seed).public_key());
            })
        };
        assert_eq!([1, 2].map(count), [0, 2]);
    }
}
