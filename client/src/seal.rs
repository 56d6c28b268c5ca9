//! Initializing, opening, sealing and recovering a cluster: `claviger.v1.Seal`.

use crate::call::{Client, PROOF_BYTES_MAX, RetryPolicy};
use crate::error::Error;
use bytes::Bytes;
use claviger_proto::v1::{self, seal_client::SealClient};
use std::time::Duration;
use tonic::transport::Channel;

/// Longest time to initialize a cluster, in milliseconds: every node writes and signs.
const INITIALIZE_TIMEOUT_MS: u64 = 60_000;

fn seal_client(channel: Channel) -> SealClient<Channel> {
    SealClient::new(channel).max_decoding_message_size(PROOF_BYTES_MAX)
}

/// Calls marked *once* are never sent twice. If their connection breaks, the outcome is unknown, and the error says so
/// ([`crate::Why::Unknown`]).
impl Client {
    /// The seal status of the node that answers. To ask a certain node, see [`Client::each`].
    pub async fn seal_status(&self) -> Result<v1::GetSealStatusResponse, Error> {
        let request = v1::GetSealStatusRequest {};
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            seal_client(channel).get_seal_status(request).await
        })
        .await
    }

    /// Initializes the cluster. *Once*, and only once in its life. The answer contains every custodian's share,
    /// encrypted for them. No node keeps a copy.
    pub async fn initialize(&self, request: v1::InitializeRequest) -> Result<v1::InitializeResponse, Error> {
        let deadline = Duration::from_millis(INITIALIZE_TIMEOUT_MS);
        let send = |channel, request| async move { seal_client(channel).initialize(request).await };
        self.call_with_deadline(deadline, RetryPolicy::OnlyIfUnsent, request, send).await
    }

    /// Removes what an interrupted initialization has left behind. *Once*.
    pub async fn abandon_initialize(&self) -> Result<v1::AbandonInitializeResponse, Error> {
        let request = v1::AbandonInitializeRequest {};
        self.call_with_failover(RetryPolicy::OnlyIfUnsent, request, |channel, request| async move {
            seal_client(channel).abandon_initialize(request).await
        })
        .await
    }

    /// Begins an unseal ceremony, or returns the one that is running.
    pub async fn begin_unseal(&self) -> Result<v1::BeginUnsealResponse, Error> {
        let request = v1::BeginUnsealRequest {};
        self.call_with_failover(RetryPolicy::Sequential, request, |channel, request| async move {
            seal_client(channel).begin_unseal(request).await
        })
        .await
    }

    /// The progress of a ceremony.
    pub async fn ceremony(&self, id: impl Into<bytes::Bytes>) -> Result<v1::GetCeremonyResponse, Error> {
        let request = v1::GetCeremonyRequest { id: id.into() };
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            seal_client(channel).get_ceremony(request).await
        })
        .await
    }

    /// Submits one share, encrypted for the ceremony's one-time key. *Once*: the second time it is a duplicate.
    pub async fn offer_share(&self, request: v1::OfferShareRequest) -> Result<v1::OfferShareResponse, Error> {
        self.call_with_failover(RetryPolicy::OnlyIfUnsent, request, |channel, request| async move {
            seal_client(channel).offer_share(request).await
        })
        .await
    }

    /// Lets a node request a mandate from its custodians, so that it can go on alone. If it has requested one already,
    /// returns its progress. Ask only this node, see [`Client::each`].
    pub async fn begin_recovery(&self) -> Result<v1::BeginRecoveryResponse, Error> {
        self.begin_recovery_without(Vec::new()).await
    }

    /// As [`Client::begin_recovery`], for a node with a restored snapshot. It cannot ask the members in `unasked`
    /// whether they still run, so they must be lost for good.
    pub async fn begin_recovery_without(&self, unasked: Vec<u64>) -> Result<v1::BeginRecoveryResponse, Error> {
        self.send_begin_recovery(v1::BeginRecoveryRequest { unasked, ..Default::default() }).await
    }

    /// As [`Client::begin_recovery`], but only to rehearse the restore of a snapshot. Check that the mandate in the
    /// answer says so: an older release requests a real one.
    pub async fn begin_restore_rehearsal(&self) -> Result<v1::BeginRecoveryResponse, Error> {
        self.send_begin_recovery(v1::BeginRecoveryRequest { rehearsal: true, ..Default::default() }).await
    }

    /// As [`Client::begin_recovery`], for a node that goes on with the members in `stay` as learners. It can take 20
    /// seconds, because no member may have heard a leader for ten seconds.
    pub async fn begin_recovery_with(&self, stay: Vec<u64>) -> Result<v1::BeginRecoveryResponse, Error> {
        self.send_begin_recovery(v1::BeginRecoveryRequest { stay, ..Default::default() }).await
    }

    async fn send_begin_recovery(&self, request: v1::BeginRecoveryRequest) -> Result<v1::BeginRecoveryResponse, Error> {
        self.call_with_failover(RetryPolicy::Sequential, request, |channel, request| async move {
            seal_client(channel).begin_recovery(request).await
        })
        .await
    }

    /// The mandate that the node requests, for the custodians who must sign it.
    pub async fn recovery(&self) -> Result<v1::GetRecoveryResponse, Error> {
        let request = v1::GetRecoveryRequest {};
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            seal_client(channel).get_recovery(request).await
        })
        .await
    }

    /// Submits a custodian's signature on a mandate. *Once*: the second time it is a duplicate.
    pub async fn consent_to_recovery(
        &self,
        request: v1::ConsentToRecoveryRequest,
    ) -> Result<v1::ConsentToRecoveryResponse, Error> {
        let send = |channel, request| async move { seal_client(channel).consent_to_recovery(request).await };
        self.call_with_failover(RetryPolicy::OnlyIfUnsent, request, send).await
    }

    /// Replaces the root key. This needs no custodians, and the nodes go on serving.
    pub async fn rotate_root(&self) -> Result<v1::RotateRootResponse, Error> {
        let request = v1::RotateRootRequest { request_id: self.request_id_or_new(Bytes::new()) };
        self.call_confirming_with_retry_policy(
            RetryPolicy::Sequential,
            "Seal/RotateRoot",
            request,
            |channel, request| async move { seal_client(channel).rotate_root(request).await },
        )
        .await
    }

    /// Adds a key slot for the HSM of this node. Ask only this node, see [`Client::each`].
    pub async fn add_slot(&self, node: u64) -> Result<v1::AddSlotResponse, Error> {
        let request = v1::AddSlotRequest { node, request_id: self.request_id_or_new(Bytes::new()) };
        self.call_confirming_with_retry_policy(
            RetryPolicy::Sequential,
            "Seal/AddSlot",
            request,
            |channel, request| async move { seal_client(channel).add_slot(request).await },
        )
        .await
    }

    /// All key slots of the root key.
    pub async fn slots(&self) -> Result<v1::ListSlotsResponse, Error> {
        let request = v1::ListSlotsRequest {};
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            seal_client(channel).list_slots(request).await
        })
        .await
    }

    /// Removes a key slot of this node's HSM, and replaces the root key in the remaining slots.
    pub async fn remove_slot(&self, slot: u32, node: u64) -> Result<v1::RemoveSlotResponse, Error> {
        let request = v1::RemoveSlotRequest { slot, node, request_id: self.request_id_or_new(Bytes::new()) };
        self.call_confirming_with_retry_policy(
            RetryPolicy::Sequential,
            "Seal/RemoveSlot",
            request,
            |channel, request| async move { seal_client(channel).remove_slot(request).await },
        )
        .await
    }

    /// Sets whether custodians and an HSM are both needed to open the cluster, or either of them.
    pub async fn require_slots(&self, both: bool) -> Result<v1::RequireSlotsResponse, Error> {
        let required = if both { v1::SlotsRequired::Both } else { v1::SlotsRequired::Either };
        let request =
            v1::RequireSlotsRequest { required: required.into(), request_id: self.request_id_or_new(Bytes::new()) };
        self.call_confirming_with_retry_policy(
            RetryPolicy::Sequential,
            "Seal/RequireSlots",
            request,
            |channel, request| async move { seal_client(channel).require_slots(request).await },
        )
        .await
    }

    /// Begins a new barrier term, under which new records are sealed.
    pub async fn rotate_barrier(&self) -> Result<v1::RotateBarrierResponse, Error> {
        let request = v1::RotateBarrierRequest { request_id: self.request_id_or_new(Bytes::new()) };
        self.call_confirming_with_retry_policy(
            RetryPolicy::Sequential,
            "Seal/RotateBarrier",
            request,
            |channel, request| async move { seal_client(channel).rotate_barrier(request).await },
        )
        .await
    }

    /// The holders of the shares that open the cluster, and when each share was last verified.
    pub async fn shares(&self) -> Result<v1::ListSharesResponse, Error> {
        let request = v1::ListSharesRequest {};
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            seal_client(channel).list_shares(request).await
        })
        .await
    }

    /// The transcripts of what custodians have done, with their signatures.
    pub async fn transcripts(&self) -> Result<v1::ListTranscriptsResponse, Error> {
        let send = |channel, request| async move { seal_client(channel).list_transcripts(request).await };
        self.call_with_failover(RetryPolicy::Always, v1::ListTranscriptsRequest {}, send).await
    }

    /// Proves that a custodian has their share.
    pub async fn prove_share(&self, request: v1::ProveShareRequest) -> Result<v1::ProveShareResponse, Error> {
        self.call_with_failover(RetryPolicy::Sequential, request, |channel, request| async move {
            seal_client(channel).prove_share(request).await
        })
        .await
    }

    /// Deals new shares. *Once*: a second deal would make the shares in the first answer worthless.
    pub async fn begin_resharing(
        &self,
        request: v1::BeginResharingRequest,
    ) -> Result<v1::BeginResharingResponse, Error> {
        let send = |channel, request| async move { seal_client(channel).begin_resharing(request).await };
        self.call_confirming_with_retry_policy(RetryPolicy::OnlyIfUnsent, "Seal/BeginResharing", request, send).await
    }

    /// The resharing that is under way.
    pub async fn resharing(&self) -> Result<v1::GetResharingResponse, Error> {
        let request = v1::GetResharingRequest {};
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            seal_client(channel).get_resharing(request).await
        })
        .await
    }

    /// Submits what a custodian has signed for a resharing.
    pub async fn consent_to_resharing(
        &self,
        request: v1::ConsentToResharingRequest,
    ) -> Result<v1::ConsentToResharingResponse, Error> {
        let send = |channel, request| async move { seal_client(channel).consent_to_resharing(request).await };
        self.call_with_failover(RetryPolicy::Sequential, request, send).await
    }

    /// Replaces the old shares with the new ones, although the holders in `unproven` cannot prove theirs: for a cluster
    /// whose old shares are lost. Custodians must approve this call.
    pub async fn finish_resharing_without(
        &self,
        resharing: impl Into<Bytes>,
        unproven: Vec<String>,
    ) -> Result<v1::ConsentToResharingResponse, Error> {
        let request_id = self.request_id_or_new(Bytes::new());
        let request =
            v1::ConsentToResharingRequest { resharing: resharing.into(), unproven, request_id, ..Default::default() };
        self.consent_to_resharing(request).await
    }

    /// Seals a node. *Once*; ask only this node, see [`Client::each`].
    pub async fn seal_node(&self) -> Result<v1::SealNodeResponse, Error> {
        let request = v1::SealNodeRequest {};
        self.call_with_failover(RetryPolicy::OnlyIfUnsent, request, |channel, request| async move {
            seal_client(channel).seal_node(request).await
        })
        .await
    }

    /// Seals every node. Repeated until a node has done it, or all nodes that were asked are sealed. To seal twice does
    /// no harm.
    pub async fn seal_all(&self) -> Result<v1::SealAllResponse, Error> {
        let request = v1::SealAllRequest {};
        self.call_with_failover(RetryPolicy::Sequential, request, |channel, request| async move {
            seal_client(channel).seal_all(request).await
        })
        .await
    }
}
