//! Initialization, key slots, shares, ceremonies and sealing: `claviger.v1.Seal`.

use super::convert::*;
use claviger_proto::v1::seal_server::Seal;

implement_service! {
    Seal {
        GetSealStatus get_seal_status: parse_empty => unsealer.get_seal_status => get_seal_status_response;
        Initialize initialize: parse_initialize => unsealer.authorize_and_initialize_cluster => initialize_response;
        AbandonInitialize abandon_initialize: parse_empty => unsealer.abandon_initialize => abandon_initialize_response;
        BeginUnseal begin_unseal: parse_empty => unsealer.find_or_host_unseal_ceremony => begin_unseal_response;
        GetCeremony get_ceremony: parse_get_ceremony => unsealer.get_ceremony => get_ceremony_response;
        OfferShare offer_share: parse_offer_share => unsealer.offer_share => offer_share_response;
        BeginRecovery begin_recovery: parse_begin_recovery => unsealer.begin_recovery => begin_recovery_response;
        GetRecovery get_recovery: parse_empty => unsealer.get_pending_recovery_status => get_recovery_response;
        ConsentToRecovery consent_to_recovery:
            parse_consent_to_recovery => unsealer.consent_to_recovery => consent_to_recovery_response;
        RotateRoot rotate_root: parse_rotate_root => unsealer.rotate_root => rotate_root_response(root, revision);
        AddSlot add_slot: parse_add_slot => unsealer.add_slot_for_own_hsm => add_slot_response(slot, revision);
        ListSlots list_slots: parse_empty => unsealer.list_slots => list_slots_response;
        ListTranscripts list_transcripts: parse_empty => unsealer.list_transcripts => list_transcripts_response;
        RemoveSlot remove_slot:
            parse_remove_slot => unsealer.remove_hsm_slot_and_rotate_root => remove_slot_response(root, revision);
        RequireSlots require_slots:
            parse_require_slots => unsealer.set_whether_both_slot_kinds_needed
            => require_slots_response(root, revision);
        RotateBarrier rotate_barrier:
            parse_rotate_barrier => unsealer.rotate_barrier => rotate_barrier_response(term, revision);
        ListShares list_shares: parse_empty => unsealer.list_shares => list_shares_response;
        ProveShare prove_share:
            parse_prove_share => unsealer.record_share_possession_proof => prove_share_response(shares, revision);
        BeginResharing begin_resharing:
            parse_begin_resharing => unsealer.deal_pending_new_shares => begin_resharing_response(new_shares, revision);
        GetResharing get_resharing: parse_empty => unsealer.get_pending_resharing => get_resharing_response;
        ConsentToResharing consent_to_resharing:
            parse_consent_to_resharing => unsealer.dispatch_holder_or_admin_reshare_consent
            => consent_to_resharing_response(agreed, revision);
        SealNode seal_node: parse_empty => unsealer.seal_node => seal_node_response;
        SealAll seal_all: parse_empty => unsealer.seal_all => seal_all_response(seal_epoch, revision);
    }
}
