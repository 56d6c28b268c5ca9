//! Opens and seals a node, and replaces the secrets that open it. This covers initialization, unseal ceremonies, HSMs, root keys from
//! other nodes, key rotation, new shares, and recovery. The keys that the root key decrypts are held in `seal.rs`.

mod auto_unseal;
mod barrier_terms;
mod ceremony;
mod ceremony_merge;
mod handover;
mod init;
mod key_slots;
mod peer_unseal;
mod recovery;
mod resharing;
mod retirement;
mod rotation;
mod share_verification;
mod slot_check;
mod status;
mod unseal;

pub use auto_unseal::AutoUnseal;
pub(crate) use auto_unseal::{auto_unseal_loop, probe_hsm_loop};
pub(crate) use barrier_terms::maintain_barrier_terms_loop;
pub use ceremony::{HostedCeremony, ShareOffer};
pub(crate) use ceremony_merge::merge_ceremonies_loop;
pub use handover::{PendingTransfer, SealHistory};
pub use init::{InitOutcome, InitRequest};
pub use key_slots::{AddSlotRequest, RemoveSlotRequest, RequireSlotsRequest, SlotView};
pub use peer_unseal::PeerUnsealState;
pub use recovery::{DataRecency, RecoveryConsentRequest, RecoveryRequest, RecoveryStatus};
pub use resharing::{NewShares, PendingReshare, ReshareConsent, ReshareProgress};
pub use retirement::{RetireMemberRequest, RetireOutcome};
pub use share_verification::{ShareListing, TranscriptListing};
pub(crate) use slot_check::check_slots_loop;
pub use status::SealStatus;
pub use unseal::{OfferShareOutcome, OfferShareRequest, RunningCeremony};

use crate::audit_manager::AuditManager;
use crate::membership::Membership;
use crate::service::Service;
use claviger_core::name::NodeId;
use claviger_ledger::RestoredSnapshot;
use parking_lot::Mutex;
use recovery::PendingRecovery;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Opens and seals one node.
pub struct Unsealer {
    pub(crate) service: Arc<Service>,
    pub(crate) audit: Arc<AuditManager>,
    pub(crate) membership: Arc<Membership>,
    /// The request and the result of the initialization, in case the administrator did not receive the answer. They are kept until the
    /// first share is accepted.
    initialized: Mutex<Option<(InitRequest, InitOutcome)>>,
    initializing: tokio::sync::Mutex<()>,
    /// Notified when all holders have accepted new shares.
    pub(crate) reshare_agreed: Arc<tokio::sync::Notify>,
    /// Held while the root key is replaced. Replacements must not overlap, because a node keeps only a few candidates for the next root
    /// key.
    root_rotation_lock: tokio::sync::Mutex<()>,
    pub(crate) ceremony: Mutex<Option<HostedCeremony>>,
    pub(crate) seal_history: Mutex<SealHistory>,
    pub(crate) auto_unseal: AutoUnseal,
    reopening: PeerUnsealState,
    /// The pending root key transfers to this node, keyed by the sending node.
    pending_transfer: Mutex<BTreeMap<NodeId, PendingTransfer>>,
    /// The mandate that this node asks its custodians to sign.
    pub(crate) recovery: Mutex<Option<PendingRecovery>>,
    /// The restored snapshot that waits for a mandate.
    pub(crate) restored: Mutex<Option<RestoredSnapshot>>,
}

impl Unsealer {
    /// Creates the unsealer of a node that has just started, and is sealed.
    pub(crate) fn new(service: Arc<Service>, audit: Arc<AuditManager>, membership: Arc<Membership>) -> Arc<Self> {
        let auto_unseal = AutoUnseal::load_from_manual_seal_marker(
            &*service.env.disk,
            service.hsm_findings.requires_custodians.clone(),
        );
        let seal_history = SealHistory::new(service.boottime(), auto_unseal.requires_custodians());

        Arc::new(Unsealer {
            service,
            audit,
            membership,
            initialized: Mutex::new(None),
            initializing: tokio::sync::Mutex::new(()),
            reshare_agreed: Arc::default(),
            root_rotation_lock: tokio::sync::Mutex::new(()),
            ceremony: Mutex::new(None),
            seal_history: Mutex::new(seal_history),
            auto_unseal,
            reopening: PeerUnsealState::default(),
            pending_transfer: Mutex::default(),
            recovery: Mutex::new(None),
            restored: Mutex::new(None),
        })
    }
}
