//! Verifies a node's proof of the cluster's state, starting from the genesis and checking the members' signatures.

use crate::commands::custody::rollback_check::ProvenClusterState;
use claviger_client::v1;
use claviger_core::audit::{AuditLogHead, SignedHead};
use claviger_core::cluster::config::SignedConfig;
use claviger_core::cluster::config_chain::ConfigChain;
use claviger_core::cluster::member_list::{Custodians, MemberList, SignedGenesis};
use claviger_core::codec::Canonical;
use claviger_core::crypto::sha256;
use claviger_core::name::Digest;
use std::collections::BTreeMap;

pub struct VerifiedCluster {
    pub chain: ConfigChain,
    configs: Vec<SignedConfig>,
    /// The heads of the members' audit logs. Each head was signed by the node that wrote the log.
    pub heads: Vec<AuditLogHead>,
}

impl VerifiedCluster {
    /// Returns None if the proof is missing or invalid.
    pub fn from_proof(proof: Option<&v1::ClusterProof>) -> Option<VerifiedCluster> {
        let proof = proof?;
        let configs = proof
            .links
            .iter()
            .map(|signed_config| SignedConfig::from_bytes(signed_config).ok())
            .collect::<Option<Vec<_>>>()?;
        let signed_genesis = SignedGenesis::from_bytes(&proof.founding).ok()?;
        let member_list = MemberList::from_bytes(&proof.roster).ok()?;
        let chain = ConfigChain::verify_from_genesis(signed_genesis, configs.clone(), member_list).ok()?;

        // Skip invalid heads instead of failing, so that one dishonest member cannot invalidate the whole proof.
        let heads = proof.audit_heads.iter().filter_map(|head| SignedHead::from_bytes(head).ok());
        let heads = heads.filter_map(|head| verify_audit_head(&chain, &head)).collect();
        Some(VerifiedCluster { chain, configs, heads })
    }

    /// Returns the set of custodians that has this digest. The digest must appear in the current or an earlier config of the chain.
    pub fn custodians_with_digest(&self, digest: Digest, present: &[u8]) -> Option<Custodians> {
        let is_named = |custodians: &Custodians| sha256(&[&custodians.to_bytes()]) == digest;
        let current_digest = self.chain.newest_config().map(|head| head.config.custodians);
        let present =
            Custodians::from_bytes(present).ok().filter(|all| is_named(all) && current_digest == Some(digest));

        let mut past = self
            .configs
            .iter()
            .filter_map(|signed_config| signed_config.config.resharing.as_ref())
            .map(|signed| &signed.custodians);
        present.or_else(|| past.find(|all| is_named(all)).cloned())
    }

    pub fn current_custodians(&self, encoded: &[u8]) -> Option<Custodians> {
        self.custodians_with_digest(self.chain.newest_config()?.config.custodians, encoded)
    }

    /// Returns the proven state, for comparison with the state that a custodian has saved.
    pub fn proven_state(&self) -> Option<ProvenClusterState> {
        let config_digests = self.configs.iter().map(|signed_config| sha256(&[&signed_config.to_bytes()])).collect();

        // Number of records in the audit log of each member; 0 if none are proven.
        let mut audit_counts: BTreeMap<u64, u64> =
            self.chain.member_list()?.voters_and_learners().into_iter().map(|node| (node.0, 0)).collect();
        audit_counts.extend(self.heads.iter().map(|head| (head.node.0, head.number)));

        let state =
            ProvenClusterState::new(self.chain.lineage()?, self.chain.generation(), config_digests, audit_counts);
        Some(state.with_rehearsal(self.chain.is_rehearsal()))
    }
}

/// Returns None if the head was not signed by the member that it names.
fn verify_audit_head(chain: &ConfigChain, head: &SignedHead) -> Option<AuditLogHead> {
    let key = chain.member_list()?.member(head.head.node)?.key;
    let good = head.is_signed_by(&key) && head.head.lineage == chain.lineage();
    good.then_some(head.head)
}
