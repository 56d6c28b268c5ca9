//! Opens and seals a node, and replaces what opens it: initialization, unseal ceremonies, HSMs, root keys from other nodes, key rotation,
//! new shares, recovery. `seal.rs` holds what the root key decrypts.

mod answers;
mod auto_unseal;
mod ceremony;
mod gathering;
mod handover;
mod init;
mod key_slots;
mod recovery;
mod reopening;
mod resharing;
mod retirement;
mod rotation;
mod share_verification;
mod status;
mod terms;
mod unseal;

pub(crate) use answers::known_answers;
pub use auto_unseal::{AutoUnseal, Module};
pub(crate) use auto_unseal::{attend, probe};
pub use ceremony::{Offer, OpenCeremony};
pub(crate) use gathering::gather;
pub use handover::{PendingTransfer, SealHistory};
pub use init::{InitOutcome, InitRequest};
pub use key_slots::SlotView;
pub use recovery::{Reach, Recovery, RecoveryConsentRequest, RecoveryRequest};
pub use reopening::Reopening;
pub use resharing::{Agreed, NewShares, OnTheirWay, WordOnShares};
pub use retirement::Retired;
pub(crate) use rotation::AWAY_MAX;
pub use share_verification::Shown;
pub use status::SealStatus;
pub(crate) use terms::follow_terms;
pub use unseal::{Begun, OfferShareRequest, Offered};

use crate::audit::AuditManager;
use crate::membership::Membership;
use crate::service::Service;
use claviger_core::name::NodeId;
use claviger_ledger::Restored;
use parking_lot::Mutex;
use recovery::PendingRecovery;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Opens and seals one node.
pub struct Unsealer {
    pub(crate) service: Arc<Service>,
    pub(crate) audit: Arc<AuditManager>,
    pub(crate) membership: Arc<Membership>,
    /// Kept until the first share is accepted, for an administrator whose answer was lost.
    initialized: Mutex<Option<(InitRequest, InitOutcome)>>,
    initializing: tokio::sync::Mutex<()>,
    /// Notified when all holders have accepted new shares.
    pub(crate) agreed: Arc<tokio::sync::Notify>,
    /// Held while the root key is replaced: a node keeps only a few candidates for the next one.
    turning: tokio::sync::Mutex<()>,
    pub(crate) ceremony: Mutex<Option<OpenCeremony>>,
    pub(crate) seal_history: Mutex<SealHistory>,
    pub(crate) auto_unseal: AutoUnseal,
    reopening: Reopening,
    /// Per node that sends the root key.
    pending_transfer: Mutex<BTreeMap<NodeId, PendingTransfer>>,
    /// The mandate that this node asks its custodians to sign.
    pub(crate) recovery: Mutex<Option<PendingRecovery>>,
    /// The restored snapshot that waits for a mandate.
    pub(crate) restored: Mutex<Option<Restored>>,
}

impl Unsealer {
    /// For a node that has just started, and is sealed.
    pub(crate) fn new(service: Arc<Service>, audit: Arc<AuditManager>, membership: Arc<Membership>) -> Arc<Self> {
        let auto_unseal = AutoUnseal::on(&*service.env.disk);
        let seal_history = SealHistory::from_start(service.now(), auto_unseal.waits_for_people());
        Arc::new(Unsealer {
            service,
            audit,
            membership,
            initialized: Mutex::new(None),
            initializing: tokio::sync::Mutex::new(()),
            agreed: Arc::default(),
            turning: tokio::sync::Mutex::new(()),
            ceremony: Mutex::new(None),
            seal_history: Mutex::new(seal_history),
            auto_unseal,
            reopening: Reopening::default(),
            pending_transfer: Mutex::default(),
            recovery: Mutex::new(None),
            restored: Mutex::new(None),
        })
    }
}
