//! Initialization, key slots, shares, ceremonies and sealing: `claviger.v1.Seal`.

use super::{GrpcApi, GrpcResult, convert};
use claviger_core::policy::Operation;
use claviger_proto::v1::{self, seal_server::Seal};
use tonic::{Request, async_trait};

#[async_trait]
impl Seal for GrpcApi {
    async fn get_seal_status(
        &self,
        request: Request<v1::GetSealStatusRequest>,
    ) -> GrpcResult<v1::GetSealStatusResponse> {
        let (ctx, req) = self.begin_request(request, Operation::GetSealStatus);
        let answer = async {
            self.unsealer
                .get_seal_status(ctx.authenticated()?, convert::parse_get_seal_status(req)?)
                .await
                .map(convert::get_seal_status_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn initialize(&self, request: Request<v1::InitializeRequest>) -> GrpcResult<v1::InitializeResponse> {
        let (ctx, req) = self.begin_request(request, Operation::Initialize);
        let answer = async {
            self.unsealer
                .authorize_and_initialize_cluster(ctx.authenticated()?, convert::parse_initialize(req)?)
                .await
                .map(convert::initialize_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn abandon_initialize(
        &self,
        request: Request<v1::AbandonInitializeRequest>,
    ) -> GrpcResult<v1::AbandonInitializeResponse> {
        let (ctx, req) = self.begin_request(request, Operation::AbandonInitialize);
        let answer = async {
            self.unsealer
                .abandon_initialize(ctx.authenticated()?, convert::parse_abandon_initialize(req)?)
                .await
                .map(convert::abandon_initialize_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn begin_unseal(&self, request: Request<v1::BeginUnsealRequest>) -> GrpcResult<v1::BeginUnsealResponse> {
        let (ctx, req) = self.begin_request(request, Operation::BeginUnseal);
        let answer = async {
            self.unsealer
                .find_or_host_unseal_ceremony(ctx.authenticated()?, convert::parse_begin_unseal(req)?)
                .await
                .map(convert::begin_unseal_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn get_ceremony(&self, request: Request<v1::GetCeremonyRequest>) -> GrpcResult<v1::GetCeremonyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::GetCeremony);
        let answer = async {
            self.unsealer
                .get_ceremony(ctx.authenticated()?, convert::parse_get_ceremony(req)?)
                .await
                .map(convert::get_ceremony_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn offer_share(&self, request: Request<v1::OfferShareRequest>) -> GrpcResult<v1::OfferShareResponse> {
        let (ctx, req) = self.begin_request(request, Operation::OfferShare);
        let answer = async {
            self.unsealer
                .offer_share(ctx.authenticated()?, convert::parse_offer_share(req)?)
                .await
                .map(convert::offer_share_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn begin_recovery(
        &self,
        request: Request<v1::BeginRecoveryRequest>,
    ) -> GrpcResult<v1::BeginRecoveryResponse> {
        let (ctx, req) = self.begin_request(request, Operation::BeginRecovery);
        let answer = async {
            let recovery =
                self.unsealer.begin_recovery(ctx.authenticated()?, convert::parse_begin_recovery(req)?).await;
            recovery.map(convert::begin_recovery_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn get_recovery(&self, request: Request<v1::GetRecoveryRequest>) -> GrpcResult<v1::GetRecoveryResponse> {
        let (ctx, req) = self.begin_request(request, Operation::GetRecovery);
        let answer = async {
            self.unsealer
                .get_pending_recovery_status(ctx.authenticated()?, convert::parse_get_recovery(req)?)
                .await
                .map(convert::get_recovery_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn consent_to_recovery(
        &self,
        request: Request<v1::ConsentToRecoveryRequest>,
    ) -> GrpcResult<v1::ConsentToRecoveryResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ConsentToRecovery);
        let answer = async {
            self.unsealer
                .consent_to_recovery(ctx.authenticated()?, convert::parse_consent_to_recovery(req)?)
                .await
                .map(convert::consent_to_recovery_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn rotate_root(&self, request: Request<v1::RotateRootRequest>) -> GrpcResult<v1::RotateRootResponse> {
        let (ctx, req) = self.begin_request(request, Operation::RotateRoot);
        let answer = async {
            self.unsealer
                .rotate_root(ctx.authenticated()?, convert::parse_rotate_root(req)?)
                .await
                .map(convert::rotate_root_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn add_slot(&self, request: Request<v1::AddSlotRequest>) -> GrpcResult<v1::AddSlotResponse> {
        let (ctx, req) = self.begin_request(request, Operation::AddSlot);
        let answer = async {
            self.unsealer
                .add_slot_for_own_hsm(ctx.authenticated()?, convert::parse_add_slot(req)?)
                .await
                .map(convert::add_slot_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn list_slots(&self, request: Request<v1::ListSlotsRequest>) -> GrpcResult<v1::ListSlotsResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ListSlots);
        let answer = async {
            self.unsealer
                .list_slots(ctx.authenticated()?, convert::parse_list_slots(req)?)
                .await
                .map(convert::list_slots_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn list_transcripts(
        &self,
        request: Request<v1::ListTranscriptsRequest>,
    ) -> GrpcResult<v1::ListTranscriptsResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ListTranscripts);
        let answer = async {
            let req = convert::parse_list_transcripts(req)?;
            self.unsealer.list_transcripts(ctx.authenticated()?, req).await.map(convert::list_transcripts_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn remove_slot(&self, request: Request<v1::RemoveSlotRequest>) -> GrpcResult<v1::RemoveSlotResponse> {
        let (ctx, req) = self.begin_request(request, Operation::RemoveSlot);
        let answer = async {
            self.unsealer
                .remove_hsm_slot_and_rotate_root(ctx.authenticated()?, convert::parse_remove_slot(req)?)
                .await
                .map(convert::remove_slot_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn require_slots(&self, request: Request<v1::RequireSlotsRequest>) -> GrpcResult<v1::RequireSlotsResponse> {
        let (ctx, req) = self.begin_request(request, Operation::RequireSlots);
        let answer = async {
            self.unsealer
                .set_whether_both_slot_kinds_needed(ctx.authenticated()?, convert::parse_require_slots(req)?)
                .await
                .map(convert::require_slots_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn rotate_barrier(
        &self,
        request: Request<v1::RotateBarrierRequest>,
    ) -> GrpcResult<v1::RotateBarrierResponse> {
        let (ctx, req) = self.begin_request(request, Operation::RotateBarrier);
        let answer = async {
            self.unsealer
                .rotate_barrier(ctx.authenticated()?, convert::parse_rotate_barrier(req)?)
                .await
                .map(convert::rotate_barrier_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn list_shares(&self, request: Request<v1::ListSharesRequest>) -> GrpcResult<v1::ListSharesResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ListShares);
        let answer = async {
            self.unsealer
                .list_shares(ctx.authenticated()?, convert::parse_list_shares(req)?)
                .await
                .map(convert::list_shares_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn prove_share(&self, request: Request<v1::ProveShareRequest>) -> GrpcResult<v1::ProveShareResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ProveShare);
        let answer = async {
            self.unsealer
                .record_share_possession_proof(ctx.authenticated()?, convert::parse_prove_share(req)?)
                .await
                .map(convert::prove_share_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn begin_resharing(
        &self,
        request: Request<v1::BeginResharingRequest>,
    ) -> GrpcResult<v1::BeginResharingResponse> {
        let (ctx, req) = self.begin_request(request, Operation::BeginResharing);
        let answer = async {
            self.unsealer
                .deal_pending_new_shares(ctx.authenticated()?, convert::parse_begin_resharing(req)?)
                .await
                .map(convert::begin_resharing_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn get_resharing(&self, request: Request<v1::GetResharingRequest>) -> GrpcResult<v1::GetResharingResponse> {
        let (ctx, req) = self.begin_request(request, Operation::GetResharing);
        let answer = async {
            self.unsealer
                .get_pending_resharing(ctx.authenticated()?, convert::parse_get_resharing(req)?)
                .await
                .map(convert::get_resharing_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn consent_to_resharing(
        &self,
        request: Request<v1::ConsentToResharingRequest>,
    ) -> GrpcResult<v1::ConsentToResharingResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ConsentToResharing);
        let answer = async {
            let consent = convert::parse_consent_to_resharing(req)?;
            self.unsealer
                .dispatch_holder_or_admin_reshare_consent(ctx.authenticated()?, consent)
                .await
                .map(convert::consent_to_resharing_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn seal_node(&self, request: Request<v1::SealNodeRequest>) -> GrpcResult<v1::SealNodeResponse> {
        let (ctx, req) = self.begin_request(request, Operation::SealNode);
        let answer = async {
            self.unsealer
                .seal_node(ctx.authenticated()?, convert::parse_seal_node(req)?)
                .await
                .map(convert::seal_node_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn seal_all(&self, request: Request<v1::SealAllRequest>) -> GrpcResult<v1::SealAllResponse> {
        let (ctx, req) = self.begin_request(request, Operation::SealAll);
        let answer = async {
            self.unsealer
                .seal_all(ctx.authenticated()?, convert::parse_seal_all(req)?)
                .await
                .map(convert::seal_all_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }
}
