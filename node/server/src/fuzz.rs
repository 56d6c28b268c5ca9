//! Fuzz targets for callers' requests and peers' messages. The test below runs them over seeds and mutants; `make fuzz` searches further.

use crate::api::fuzz::{fuzz_batches_and_streams, fuzz_unary_requests};
use crate::authenticator::fuzz::{fuzz_key_set, fuzz_token, token_seeds};
use claviger_proto::peer::v1 as peer;
use claviger_proto::v1;
use prost::Message;

/// A name, and a function that panics if an invariant fails for the input.
pub type Target = (&'static str, fn(&[u8]));

/// The targets of this crate.
pub const TARGETS: &[Target] = &[
    ("requests", fuzz_unary_requests),
    ("items", fuzz_batches_and_streams),
    ("seal-frames", fuzz_peer_seal_messages),
    ("audit-cursor", crate::audit::fuzz_cursor),
    ("token", fuzz_token),
    ("key-set", fuzz_key_set),
];

const KEY: &str = "tenants/acme/keys/backup";
const IDENTITY: &str = "spiffe://acme.example/claviger/service/app";

/// Seed inputs, in addition to the test vectors of the formats.
pub fn seeds() -> Vec<Vec<u8>> {
    let context = vec![v1::ContextPair { name: "purpose".into(), value: "backup".into() }];
    let read = Some(v1::ReadOptions { min_revision: 7, allow_stale_ms: 0 });
    let name = || KEY.to_owned();
    let plaintext = b"secret".as_slice().into();
    let encrypt = v1::EncryptRequest { name: name(), plaintext, context: context.clone(), read };
    let decrypt = v1::DecryptRequest {
        name: name(),
        ciphertext: vec![1; 140].into(),
        context: context.clone(),
        read,
        version: 0,
    };
    let without_read_options = v1::EncryptRequest { read: None, ..encrypt.clone() };
    let batch = v1::BatchEncryptRequest { requests: vec![without_read_options.clone(), without_read_options], read };
    let item = |req| v1::PipelineRequest { id: 1, ask: Some(req) };
    let grant = v1::KeyGrant { key: "tenants/acme/keys/*".into(), encrypt: true, ..Default::default() };
    let kinds = vec![v1::RoleKind::KeyUser.into()];
    let role = Some(v1::Role { identity: IDENTITY.into(), kinds, keys: vec![grant], revision: 0 });
    let labels = [("env".to_owned(), "prod".to_owned())].into();
    let request_id = vec![9; 16].into();
    let create = v1::CreateKeyRequest { name: name(), algorithm: 1, labels, request_id, ..Default::default() };
    let list = v1::ListKeysRequest { parent: "tenants/acme".into(), page_size: 10, ..Default::default() };
    let signing_key = vec![7; 32].into();
    let duties = vec![8; 64].into();
    let custodian = v1::CustodianKeys { identity: IDENTITY.into(), recipient: "age1".into(), signing_key, duties };
    let administrators = vec![IDENTITY.into()];
    let initialize = v1::InitializeRequest {
        threshold: 1,
        custodians: vec![custodian],
        administrators,
        shares_may_be_unproven: true,
        few_spares: true,
        approvals: Some(v1::ApprovalPolicy { approvals: 1, operations: vec!["AddSlot".into()] }),
    };
    let (ceremony, sealed_share, proof) = (vec![1; 16].into(), vec![2; 60].into(), vec![3; 64].into());
    let presence = vec![5; 64].into();
    let offer = v1::OfferShareRequest { ceremony, index: 1, sealed_share, proof, presence, stays: true };
    let start = v1::EncryptStreamStart { name: name(), context: context.clone(), min_revision: 7 };
    let encrypt_frame = |part| v1::EncryptStreamRequest { part: Some(part) };
    let header = vec![4; 112].into();
    let start_opening = v1::DecryptStreamStart { name: name(), context, header, min_revision: 7 };
    let decrypt_frame = |part| v1::DecryptStreamRequest { part: Some(part) };
    let joins = v1::CreateJoinTicketRequest { node: 4, good_for_seconds: 60, request_id: vec![9; 16].into() };
    let hello = peer::RootRequest { step: Some(peer::root_request::Step::Hello(peer::Hello::default())) };
    let messages = [
        encrypt.encode_to_vec(),
        decrypt.encode_to_vec(),
        batch.encode_to_vec(),
        item(v1::pipeline_request::Ask::Encrypt(encrypt)).encode_to_vec(),
        item(v1::pipeline_request::Ask::Decrypt(decrypt)).encode_to_vec(),
        v1::SetRoleRequest { role, ..Default::default() }.encode_to_vec(),
        create.encode_to_vec(),
        list.encode_to_vec(),
        initialize.encode_to_vec(),
        offer.encode_to_vec(),
        encrypt_frame(v1::encrypt_stream_request::Part::Start(start)).encode_to_vec(),
        encrypt_frame(v1::encrypt_stream_request::Part::Plaintext(vec![5; 40].into())).encode_to_vec(),
        decrypt_frame(v1::decrypt_stream_request::Part::Start(start_opening)).encode_to_vec(),
        decrypt_frame(v1::decrypt_stream_request::Part::Ciphertext(vec![6; 40].into())).encode_to_vec(),
        joins.encode_to_vec(),
        crate::audit::cursor_seed(),
        hello.encode_to_vec(),
    ];
    token_seeds().into_iter().chain(messages).collect()
}

fn assert_round_trips<M: Message + Default + PartialEq>(bytes: &[u8]) {
    let Ok(message) = M::decode(bytes) else { return };
    let again = M::decode(&message.encode_to_vec()[..]).ok();
    assert!(again == Some(message), "{} changes on its way", std::any::type_name::<M>());
}

fn fuzz_peer_seal_messages(bytes: &[u8]) {
    assert_round_trips::<peer::FoundRequest>(bytes);
    assert_round_trips::<peer::FoundResponse>(bytes);
    assert_round_trips::<peer::CeremonyRequest>(bytes);
    assert_round_trips::<peer::CeremonyResponse>(bytes);
    assert_round_trips::<peer::RootRequest>(bytes);
    assert_round_trips::<peer::RootResponse>(bytes);
    assert_round_trips::<peer::StatusResponse>(bytes);
    assert_round_trips::<peer::JoinRequest>(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_targets_pass_on_seeds_and_mutants() {
        claviger_fuzz::run_targets_on_seeds_and_mutations(TARGETS, &seeds(), 4_000);
    }

    #[test]
    fn every_seed_decodes() {
        let seeds = seeds();
        let [callers @ .., _cursor, peers] = &seeds[token_seeds().len()..] else { panic!("too few seeds") };
        assert!(callers.iter().all(|seed| crate::api::fuzz::parses_as_a_seeded_request_kind(seed)));
        assert!(peer::RootRequest::decode(&peers[..]).unwrap().step.is_some());
    }
}
