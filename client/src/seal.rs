//! Initializing, opening, sealing and recovering a cluster: `claviger.v1.Seal`.

use crate::call::Client;
use crate::error::Error;
use bytes::Bytes;
use claviger_proto::rpc::{self, Rpc};
use claviger_proto::v1;
use std::time::Duration;

/// The time limit for initializing a cluster, in milliseconds. It is long because every node must write to its disk and sign.
const INITIALIZE_TIMEOUT_MS: u64 = 60_000;

/// Calls marked *once* are never sent twice. If their connection breaks, the outcome is unknown, and the error says so
/// ([`crate::Why::Unknown`]).
impl Client {
    /// The seal status of the node that answers. To ask a certain node, see [`Client::each`].
    pub async fn seal_status(&self) -> Result<v1::GetSealStatusResponse, Error> {
        self.call(rpc::GetSealStatus, v1::GetSealStatusRequest {}).await
    }

    /// Initializes the cluster. Sent *once*. A cluster can be initialized only one time. The answer contains every custodian's share,
    /// encrypted for that custodian. No node keeps a copy.
    pub async fn initialize(&self, request: v1::InitializeRequest) -> Result<v1::InitializeResponse, Error> {
        let deadline = Duration::from_millis(INITIALIZE_TIMEOUT_MS);
        self.call_unchanged::<rpc::Initialize>(deadline, rpc::Initialize::RETRY, request).await
    }

    /// Removes what an interrupted initialization has left behind. Sent only *once*, without retries.
    pub async fn abandon_initialize(&self) -> Result<v1::AbandonInitializeResponse, Error> {
        self.call(rpc::AbandonInitialize, v1::AbandonInitializeRequest {}).await
    }

    /// Begins an unseal ceremony, or returns the one that is running.
    pub async fn begin_unseal(&self) -> Result<v1::BeginUnsealResponse, Error> {
        self.call(rpc::BeginUnseal, v1::BeginUnsealRequest {}).await
    }

    /// The progress of a ceremony.
    pub async fn ceremony(&self, id: impl Into<bytes::Bytes>) -> Result<v1::GetCeremonyResponse, Error> {
        self.call(rpc::GetCeremony, v1::GetCeremonyRequest { id: id.into() }).await
    }

    /// Submits one share, encrypted for the ceremony's one-time key. Sent only *once*, because a retry would count as a duplicate.
    pub async fn offer_share(&self, request: v1::OfferShareRequest) -> Result<v1::OfferShareResponse, Error> {
        self.call(rpc::OfferShare, request).await
    }

    /// Makes a node request a mandate from its custodians, so that it can continue alone. If the node has requested a mandate already,
    /// this returns the progress of that request. Send the call to that node only; see [`Client::each`].
    pub async fn begin_recovery(&self) -> Result<v1::BeginRecoveryResponse, Error> {
        self.begin_recovery_without(Vec::new()).await
    }

    /// Like [`Client::begin_recovery`], for a node with a restored snapshot. The node cannot check whether the members in `unasked` are
    /// still running, so list only members that are permanently lost.
    pub async fn begin_recovery_without(&self, unasked: Vec<u64>) -> Result<v1::BeginRecoveryResponse, Error> {
        self.call(rpc::BeginRecovery, v1::BeginRecoveryRequest { unasked, ..Default::default() }).await
    }

    /// Like [`Client::begin_recovery`], but only rehearses the restore of a snapshot. Check that the mandate in the answer is marked as
    /// a rehearsal, because a node of an older release requests a real mandate instead.
    pub async fn begin_restore_rehearsal(&self) -> Result<v1::BeginRecoveryResponse, Error> {
        self.call(rpc::BeginRecovery, v1::BeginRecoveryRequest { rehearsal: true, ..Default::default() }).await
    }

    /// Like [`Client::begin_recovery`], but the members in `stay` remain in the cluster as learners. The call can take 20 seconds,
    /// because all members must first have been without a leader for ten seconds.
    pub async fn begin_recovery_with(&self, stay: Vec<u64>) -> Result<v1::BeginRecoveryResponse, Error> {
        self.call(rpc::BeginRecovery, v1::BeginRecoveryRequest { stay, ..Default::default() }).await
    }

    /// Returns the mandate that the node has requested, so that custodians can sign it.
    pub async fn recovery(&self) -> Result<v1::GetRecoveryResponse, Error> {
        self.call(rpc::GetRecovery, v1::GetRecoveryRequest {}).await
    }

    /// Submits a custodian's signature on a mandate. Sent only *once*, because a retry would count as a duplicate.
    pub async fn consent_to_recovery(
        &self,
        request: v1::ConsentToRecoveryRequest,
    ) -> Result<v1::ConsentToRecoveryResponse, Error> {
        self.call(rpc::ConsentToRecovery, request).await
    }

    /// Replaces the root key. This needs no custodians, and the nodes go on serving.
    pub async fn rotate_root(&self) -> Result<v1::RotateRootResponse, Error> {
        self.call(rpc::RotateRoot, v1::RotateRootRequest::default()).await
    }

    /// Adds a key slot for the HSM of `node`. Send the call to that node only; see [`Client::each`].
    pub async fn add_slot(&self, node: u64) -> Result<v1::AddSlotResponse, Error> {
        self.call(rpc::AddSlot, v1::AddSlotRequest { node, ..Default::default() }).await
    }

    /// All key slots of the root key.
    pub async fn slots(&self) -> Result<v1::ListSlotsResponse, Error> {
        self.call(rpc::ListSlots, v1::ListSlotsRequest {}).await
    }

    /// Removes a key slot of this node's HSM, and replaces the root key in the remaining slots.
    pub async fn remove_slot(&self, slot: u32, node: u64) -> Result<v1::RemoveSlotResponse, Error> {
        self.call(rpc::RemoveSlot, v1::RemoveSlotRequest { slot, node, ..Default::default() }).await
    }

    /// Sets what is needed to open the cluster: custodians and an HSM if `both` is true, or either one if it is false.
    pub async fn require_slots(&self, both: bool) -> Result<v1::RequireSlotsResponse, Error> {
        let required = if both { v1::SlotsRequired::Both } else { v1::SlotsRequired::Either };
        self.call(rpc::RequireSlots, v1::RequireSlotsRequest { required: required.into(), ..Default::default() }).await
    }

    /// Rotates the barrier key by starting a new term. New records are encrypted with the key of the new term.
    pub async fn rotate_barrier(&self) -> Result<v1::RotateBarrierResponse, Error> {
        self.call(rpc::RotateBarrier, v1::RotateBarrierRequest::default()).await
    }

    /// The holders of the shares that open the cluster, and when each share was last verified.
    pub async fn shares(&self) -> Result<v1::ListSharesResponse, Error> {
        self.call(rpc::ListShares, v1::ListSharesRequest {}).await
    }

    /// Returns the signed transcripts of the custodians' actions.
    pub async fn transcripts(&self) -> Result<v1::ListTranscriptsResponse, Error> {
        self.call(rpc::ListTranscripts, v1::ListTranscriptsRequest {}).await
    }

    /// Proves that a custodian has their share.
    pub async fn prove_share(&self, request: v1::ProveShareRequest) -> Result<v1::ProveShareResponse, Error> {
        self.call(rpc::ProveShare, request).await
    }

    /// Deals new shares. Sent only *once*, because a retry would deal other shares and invalidate the shares in the first answer.
    pub async fn begin_resharing(
        &self,
        request: v1::BeginResharingRequest,
    ) -> Result<v1::BeginResharingResponse, Error> {
        self.call(rpc::BeginResharing, request).await
    }

    /// The resharing that is in progress.
    pub async fn resharing(&self) -> Result<v1::GetResharingResponse, Error> {
        self.call(rpc::GetResharing, v1::GetResharingRequest {}).await
    }

    /// Submits a custodian's signed consent to a resharing.
    pub async fn consent_to_resharing(
        &self,
        request: v1::ConsentToResharingRequest,
    ) -> Result<v1::ConsentToResharingResponse, Error> {
        // Send the request unchanged, without adding a request id, because a custodian's consent has none.
        self.call_unchanged::<rpc::ConsentToResharing>(self.deadline(), rpc::ConsentToResharing::RETRY, request).await
    }

    /// Replaces the old shares with the new ones, even though the holders in `unproven` cannot prove that they have their shares. Use
    /// this for a cluster whose old shares are lost. Custodians must approve this call.
    pub async fn finish_resharing_without(
        &self,
        resharing: impl Into<Bytes>,
        unproven: Vec<String>,
    ) -> Result<v1::ConsentToResharingResponse, Error> {
        let request = v1::ConsentToResharingRequest { resharing: resharing.into(), unproven, ..Default::default() };
        self.call(rpc::ConsentToResharing, request).await
    }

    /// Seals one node. Sent only *once*, without retries. Choose the node with [`Client::each`].
    pub async fn seal_node(&self) -> Result<v1::SealNodeResponse, Error> {
        self.call(rpc::SealNode, v1::SealNodeRequest {}).await
    }

    /// Seals every node. The call is retried until one node has carried it out, or all nodes that were asked are sealed. Sealing twice
    /// does no harm.
    pub async fn seal_all(&self) -> Result<v1::SealAllResponse, Error> {
        self.call(rpc::SealAll, v1::SealAllRequest {}).await
    }
}
