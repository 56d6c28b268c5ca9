//! Programs that were written for a release must still compile. This file uses every name that 0.1.0 to 0.6.0
//! exported, as programs do. Nothing here is run: the compiler is the test.

#![allow(dead_code, reason = "it is compiled, not run")]

use bytes::Bytes;
use claviger_client::{
    AuditFeed, AuditMatches, AuditTail, BATCH_BYTES_MAX, BATCH_ITEMS_MAX, CIPHERTEXT_EXTRA_BYTES, Client, Config,
    ConfigError, ConnectFailed, Detail, Each, Endpoint, Endpoints, Error, Files, LoginToken, NewCredential,
    NodeIdentity, PLAINTEXT_BYTES_MAX, Pipeline, PipelineAnswer, PipelineAnswers, PipelineAsks, PipelineDone, Refusal,
    STREAM_HEADER_BYTES, SecretText, SnapshotPieces, StreamDone, StreamError, TokenConfig, Tried, Unconfirmed, Why,
    jws_signature, message, v1,
};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tokio_stream::empty;
use tonic::Code;

const LIMITS: [usize; 5] =
    [BATCH_BYTES_MAX, BATCH_ITEMS_MAX, CIPHERTEXT_EXTRA_BYTES, PLAINTEXT_BYTES_MAX, STREAM_HEADER_BYTES];

fn configure(files: Files, endpoints: Vec<Endpoint>) -> Result<Client, Error> {
    let Files { ca, cert, key }: Files = files;
    let _: [PathBuf; 3] = [ca.clone(), cert.clone(), key.clone()];
    let endpoints: Endpoints = endpoints.try_into().or_else(|_: ConfigError| "a:1".parse()).map_err(Error::Config)?;
    let _: &str = endpoints.as_slice()[0].authority();
    let mut config: Config = Config::new(endpoints, Files { ca, cert, key });
    config.deadline = Duration::from_secs(1);
    config.connect = Duration::from_secs(1);
    config.domain = Some("example.org".to_owned());
    let _ = (&config.endpoints, &config.files);
    let client = Client::new(&config)?.clone();
    let _: (&str, u64) = (client.identity(), client.revision());
    client.at_least(7);
    let _: Vec<(Endpoint, Client)> = client.each();
    Ok(client)
}

async fn use_keys(client: &Client, context: &[(String, String)]) -> Result<(), Error> {
    let _: v1::EncryptResponse = client.encrypt("k", b"x".to_vec(), context).await?;
    let _: v1::EncryptResponse = client.encrypt_with(v1::EncryptRequest::default()).await?;
    let _: v1::DecryptResponse = client.decrypt("k", Bytes::new(), context).await?;
    let _: v1::DecryptResponse = client.decrypt_with(v1::DecryptRequest::default()).await?;
    let _: v1::ReEncryptResponse = client.re_encrypt("k", Bytes::new(), context).await?;
    let _: v1::ReEncryptResponse = client.re_encrypt_with(v1::ReEncryptRequest::default()).await?;
    let _: Each<v1::EncryptResponse> = client.encrypt_batch(Vec::new()).await?;
    let _: Each<v1::DecryptResponse> = client.decrypt_batch(Vec::new()).await?;
    let _: Each<v1::ReEncryptResponse> = client.re_encrypt_batch(Vec::new()).await?;
    Ok(())
}

async fn use_streams(client: &Client, context: &[(String, String)]) -> Result<(), StreamError> {
    let StreamDone { version, written_bytes } =
        client.encrypt_stream("k", context, tokio::io::empty(), tokio::io::sink()).await?;
    let _: (u32, u64) = (version, written_bytes);
    let _: StreamDone = client.decrypt_stream("k", context, tokio::io::empty(), tokio::io::sink()).await?;
    Ok(())
}

async fn use_a_pipeline(client: &Client, context: &[(String, String)]) -> Result<(), Error> {
    let Pipeline { asks, mut answers } = client.pipeline().await?;
    let (_, _): (&PipelineAsks, &PipelineAnswers) = (&asks, &answers);
    asks.encrypt(1, "k", Bytes::new(), context).await?;
    asks.decrypt(2, "k", Bytes::new(), context).await?;
    asks.re_encrypt(3, v1::ReEncryptRequest::default()).await?;
    while let Some(PipelineAnswer { id, outcome }) = answers.next().await? {
        let _: u64 = id;
        let _: Option<Bytes> = match outcome? {
            PipelineDone::Encrypted(v1::EncryptResponse { ciphertext, .. }) => Some(ciphertext),
            PipelineDone::Decrypted(v1::DecryptResponse { plaintext, .. }) => Some(plaintext),
            PipelineDone::ReEncrypted(v1::ReEncryptResponse { ciphertext, .. }) => Some(ciphertext),
            #[allow(unreachable_patterns, reason = "there may be more")]
            _ => None,
        };
    }
    Ok(())
}

async fn manage_keys_and_roles(client: &Client) -> Result<(), Error> {
    let _: v1::CreateKeyResponse = client.create_key(v1::CreateKeyRequest::default()).await?;
    let _: v1::GetKeyResponse = client.get_key("k").await?;
    let _: v1::ListKeysResponse = client.list_keys(v1::ListKeysRequest::default()).await?;
    let _: v1::UpdateKeyResponse = client.update_key(v1::UpdateKeyRequest::default()).await?;
    let _: v1::EnableKeyResponse = client.enable_key("k").await?;
    let _: v1::DisableKeyResponse = client.disable_key("k").await?;
    let _: v1::RotateKeyResponse = client.rotate_key("k").await?;
    let _: v1::SetRoleResponse = client.set_role(v1::Role::default()).await?;
    let _: v1::GetRoleResponse = client.get_role("spiffe://x").await?;
    let _: v1::ListRolesResponse = client.list_roles(v1::ListRolesRequest::default()).await?;
    let _: v1::DeleteRoleResponse = client.delete_role("spiffe://x").await?;
    let _: v1::DenyCertificateResponse = client.deny_certificate([0; 32]).await?;
    let _: v1::AllowCertificateResponse = client.allow_certificate([0; 32]).await?;
    let _: v1::ListDeniedCertificatesResponse = client.denied_certificates().await?;
    Ok(())
}

async fn operate(client: &Client) -> Result<(), Error> {
    let _: v1::GetClusterStatusResponse = client.cluster_status().await?;
    let _: v1::GetClusterStatusResponse = client.newest_cluster_status().await?;
    let _: v1::TransferLeaderResponse = client.transfer_leader().await?;
    let _: v1::CreateJoinTicketResponse = client.create_join_ticket(4, 600).await?;
    let _: v1::SetMemberRoleResponse = client.set_member_role(4, v1::MemberRole::Voter, 0).await?;
    let _: v1::RetireMemberResponse = client.retire_member(4).await?;
    let _: v1::SealNodeResponse = client.seal_node().await?;
    let _: v1::SealAllResponse = client.seal_all().await?;
    let _: v1::ListApprovalsResponse = client.approvals(Bytes::new()).await?;
    let _: v1::ApproveRequestResponse = client.approve_request(v1::ApproveRequestRequest::default()).await?;
    let _: v1::WithdrawRequestResponse = client.withdraw_request([0; 16]).await?;
    let _: v1::SetApprovalPolicyResponse = client.set_approval_policy(v1::ApprovalPolicy::default()).await?;
    let mut tail: AuditTail = client.tail_audit(10, false).await?;
    let _: Option<v1::AuditPage> = tail.next().await?;
    let _: v1::GetAuditHeadResponse = client.audit_head().await?;
    let mut pieces: SnapshotPieces = client.save_snapshot().await?;
    let _: Option<Bytes> = pieces.next().await?;
    let _: v1::RestoreSnapshotResponse = client.restore_snapshot(empty::<io::Result<Bytes>>()).await?;
    Ok(())
}

async fn keep_the_root_key(client: &Client) -> Result<(), Error> {
    let _: v1::GetSealStatusResponse = client.seal_status().await?;
    let _: v1::InitializeResponse = client.initialize(v1::InitializeRequest::default()).await?;
    let _: v1::AbandonInitializeResponse = client.abandon_initialize().await?;
    let _: v1::BeginUnsealResponse = client.begin_unseal().await?;
    let _: v1::GetCeremonyResponse = client.ceremony(vec![0; 16]).await?;
    let _: v1::OfferShareResponse = client.offer_share(v1::OfferShareRequest::default()).await?;
    let _: v1::BeginRecoveryResponse = client.begin_recovery().await?;
    let _: v1::GetRecoveryResponse = client.recovery().await?;
    let _: v1::ConsentToRecoveryResponse = client.consent_to_recovery(v1::ConsentToRecoveryRequest::default()).await?;
    let _: v1::RotateRootResponse = client.rotate_root().await?;
    let _: v1::RotateBarrierResponse = client.rotate_barrier().await?;
    let _: v1::AddSlotResponse = client.add_slot(1).await?;
    let _: v1::ListSlotsResponse = client.slots().await?;
    let _: v1::RemoveSlotResponse = client.remove_slot(2, 1).await?;
    let _: v1::RequireSlotsResponse = client.require_slots(true).await?;
    let _: v1::ListSharesResponse = client.shares().await?;
    let _: v1::ListTranscriptsResponse = client.transcripts().await?;
    let _: v1::ProveShareResponse = client.prove_share(v1::ProveShareRequest::default()).await?;
    let _: v1::BeginResharingResponse = client.begin_resharing(v1::BeginResharingRequest::default()).await?;
    let _: v1::GetResharingResponse = client.resharing().await?;
    let _: v1::ConsentToResharingResponse =
        client.consent_to_resharing(v1::ConsentToResharingRequest::default()).await?;
    Ok(())
}

/// Everything by which a program can decide what to do.
fn whose_turn(error: &Error) -> Option<(Code, &str)> {
    match error {
        Error::Refused { code, reason, message: _ } => Some((*code, reason)),
        Error::Denied { message } | Error::Broken { message } => Some((Code::Unknown, message)),
        Error::Unavailable { why, message, tried } => {
            let _ = tried.iter().map(|Tried { endpoint, outcome }: &Tried| (endpoint.authority(), outcome.len()));
            let known = [
                Why::Sealed,
                Why::NotFounded,
                Why::NoQuorum,
                Why::Overloaded,
                Why::Deadline,
                Why::Unreachable,
                Why::Unknown,
                Why::Leaving,
                Why::Other,
            ];
            known.contains(why).then_some((Code::Unavailable, message))
        }
        Error::Config(
            ConfigError::Unreadable(file, _)
            | ConfigError::KeyTooOpen(file)
            | ConfigError::NotPem(file, _)
            | ConfigError::KeyMismatch(file)
            | ConfigError::NoIdentity(file),
        ) => file.to_str().map(|file| (Code::Unknown, file)),
        Error::Config(ConfigError::NoAddress | ConfigError::TooManyAddresses | ConfigError::BadAddress) => None,
        #[allow(unreachable_patterns, reason = "there may be more")]
        _ => None,
    }
}

fn why_a_stream_broke_off(error: StreamError) -> Option<io::Error> {
    match error {
        StreamError::NotBegun(error) | StreamError::Midway { error, written_bytes: _ } => {
            let _: Error = error;
            None
        }
        StreamError::Read(cause) | StreamError::Write(cause) => Some(cause),
        #[allow(unreachable_patterns, reason = "there may be more")]
        _ => None,
    }
}

const REFUSALS: [Refusal; 3] = [Refusal::NotOneUri, Refusal::NotANode, Refusal::OtherDomain];

fn no_connection(node: NodeIdentity) -> [ConnectFailed; 3] {
    let NodeIdentity { domain, node } = node;
    [ConnectFailed::Unreachable(domain), ConnectFailed::Handshake(node.to_string()), ConnectFailed::Late]
}

// Since 0.2.0.

fn configure_regions_and_security_keys(client: Client, endpoints: Endpoints) -> Result<Client, ConfigError> {
    let near: Vec<Endpoint> = endpoints.near().to_vec();
    let _: Endpoints = endpoints.with_far(near)?;
    Ok(client.with_security_key(|call: &Unconfirmed| -> Result<Vec<u8>, String> {
        let Unconfirmed { rpc, request, statement, .. } = call.clone();
        let (_, request, _): (String, Vec<u8>, String) = (rpc, request, statement);
        Ok(request)
    }))
}

async fn sign_and_make_data_keys(client: &Client, context: &[(String, String)]) -> Result<(), Error> {
    let _: v1::GenerateDataKeyResponse = client.generate_data_key("k", context).await?;
    let _: v1::GenerateDataKeyResponse = client.generate_data_key_with(v1::GenerateDataKeyRequest::default()).await?;
    let _: v1::GenerateRandomBytesResponse = client.generate_random_bytes(32_u32).await?;
    let _: v1::SignResponse = client.sign("k", b"x".to_vec()).await?;
    let _: v1::SignResponse = client.sign_with(v1::SignRequest::default()).await?;
    let _: v1::VerifyResponse = client.verify("k", 1_u32, b"x".to_vec(), Bytes::new()).await?;
    let _: v1::VerifyResponse = client.verify_with(v1::VerifyRequest::default()).await?;
    let _: v1::DecapsulateResponse = client.decapsulate("k", 1_u32, Bytes::new()).await?;
    let _: v1::GetPublicKeyResponse = client.get_public_key("k", 1_u32).await?;
    let _: Option<Vec<u8>> = jws_signature(v1::Algorithm::Unspecified, &[]);
    Ok(())
}

async fn manage_versions_and_tenants(client: &Client) -> Result<(), Error> {
    let _: v1::EnableKeyVersionResponse = client.enable_key_version("k", 1_u32).await?;
    let _: v1::DisableKeyVersionResponse = client.disable_key_version("k", 1_u32).await?;
    let _: v1::DestroyKeyVersionResponse = client.destroy_key_version(v1::DestroyKeyVersionRequest::default()).await?;
    let _: v1::RestoreKeyVersionResponse = client.restore_key_version(v1::RestoreKeyVersionRequest::default()).await?;
    let _: v1::ImportKeyResponse = client.import_key(v1::ImportKeyRequest::default()).await?;
    let _: v1::ExportKeyVersionResponse = client.export_key_version("k", 1_u32, "PEM").await?;
    let _: v1::ListTenantsResponse = client.list_tenants(Bytes::new()).await?;
    let _: v1::GetTenantResponse = client.get_tenant("t").await?;
    let _: v1::UpdateTenantResponse = client.update_tenant(v1::UpdateTenantRequest::default()).await?;
    Ok(())
}

async fn use_objects(client: &Client) -> Result<(), Error> {
    let _: v1::CreateObjectResponse = client.create_object(v1::CreateObjectRequest::default()).await?;
    let _: v1::RegisterObjectResponse = client.register_object(v1::RegisterObjectRequest::default()).await?;
    let _: v1::UpdateObjectResponse = client.update_object(v1::UpdateObjectRequest::default()).await?;
    let _: v1::ActivateObjectResponse = client.activate_object(v1::ActivateObjectRequest::default()).await?;
    let _: v1::RevokeObjectResponse = client.revoke_object(v1::RevokeObjectRequest::default()).await?;
    let _: v1::DestroyObjectResponse = client.destroy_object(v1::DestroyObjectRequest::default()).await?;
    let _: v1::GetObjectResponse = client.get_object(v1::GetObjectRequest::default()).await?;
    let _: v1::ListObjectsResponse = client.list_objects(v1::ListObjectsRequest::default()).await?;
    let _: v1::ExportObjectResponse = client.export_object(v1::ExportObjectRequest::default()).await?;
    let _: v1::EncryptRawResponse = client.encrypt_raw(v1::EncryptRawRequest::default()).await?;
    let _: v1::DecryptRawResponse = client.decrypt_raw(v1::DecryptRawRequest::default()).await?;
    let _: v1::MacRawResponse = client.mac_raw(v1::MacRawRequest::default()).await?;
    Ok(())
}

async fn manage_access(client: &Client) -> Result<(), Error> {
    let _: v1::SetRoleResponse = client.set_role_if_unchanged(v1::Role::default(), 7_u64).await?;
    let _: v1::DeleteRoleResponse = client.delete_role_if_unchanged("spiffe://x", 7_u64).await?;
    let _: v1::ListSecurityKeysResponse = client.security_keys().await?;
    let _: v1::AddSecurityKeyResponse = client.add_security_key("spiffe://x", "key").await?;
    let _: v1::RemoveSecurityKeyResponse = client.remove_security_key("spiffe://x", "SHA256:x").await?;
    let _: v1::ReplaceSecurityKeysResponse = client.replace_security_keys("spiffe://x", "key").await?;
    let _: v1::SetSecurityKeyPolicyResponse = client.set_security_key_policy(true).await?;
    let _: (Vec<v1::AuditPage>, Option<v1::AuditSearched>) = client.search_audit(v1::AuditSearch::default()).await?;
    Ok(())
}

async fn switch_regions_and_recover(client: &Client) -> Result<(), Error> {
    let _: v1::SetMemberRoleResponse = client.move_votes(&[4_u64], &[1_u64]).await?;
    let _: v1::BeginRecoveryResponse = client.begin_recovery_without(vec![2_u64]).await?;
    let _: v1::BeginRecoveryResponse = client.begin_recovery_with(vec![5_u64]).await?;
    let _: v1::BeginRecoveryResponse = client.begin_restore_rehearsal().await?;
    let _: v1::ConsentToResharingResponse = client.finish_resharing_without(vec![0; 16], vec![String::new()]).await?;
    Ok(())
}

async fn use_calls_of_feature_level_7(client: &Client) -> Result<(), Error> {
    let _: v1::AddGrantsResponse = client.add_grants(v1::AddGrantsRequest::default()).await?;
    let _: v1::RemoveGrantsResponse = client.remove_grants(v1::RemoveGrantsRequest::default()).await?;
    let _: v1::ListGrantsResponse = client.list_grants(v1::ListGrantsRequest::default()).await?;
    let _: v1::GetCallerResponse = client.caller().await?;
    let mut feed: AuditFeed = client.read_audit(v1::ReadAuditRequest::default()).await?;
    let _: Option<v1::ReadAuditResponse> = feed.next().await?;
    let _: v1::PrepareKeyVersionResponse = client.prepare_key_version("k").await?;
    let _: v1::GetPublicKeySetResponse = client.get_public_key_set("k").await?;
    let _: v1::SignResponse = client.sign_version(v1::SignVersionRequest::default()).await?;
    let _: v1::RestoreObjectResponse = client.restore_object(v1::RestoreObjectRequest::default()).await?;
    let _: v1::ListRestorableObjectsResponse =
        client.list_restorable_objects(v1::ListRestorableObjectsRequest::default()).await?;
    let _: v1::SetObjectQuotaResponse = client.set_object_quota(v1::SetObjectQuotaRequest::default()).await?;
    Ok(())
}

async fn use_calls_of_feature_level_8(client: &Client) -> Result<(), Error> {
    let _: v1::AttachKeyResponse = client.attach_key(v1::AttachKeyRequest::default()).await?;
    let _: bool = client.confirm_snapshot(&[0; 32]).await?;
    let _: v1::CreateAliasResponse = client.create_alias("a", "k").await?;
    let _: v1::UpdateAliasResponse = client.update_alias("a", "k").await?;
    let _: v1::DeleteAliasResponse = client.delete_alias("a").await?;
    let _: v1::ListAliasesResponse =
        client.list_aliases(message!(v1::ListAliasesRequest { parent: "p".into() })).await?;
    let _: v1::CreateKeyResponse = client.create_key_with_options(v1::CreateKeyWithOptionsRequest::default()).await?;
    let _: v1::UpdateKeyAnnotationsResponse =
        client.update_key_annotations(v1::UpdateKeyAnnotationsRequest::default()).await?;
    let _: v1::SignResponse = client.sign_with_options(v1::SignWithOptionsRequest::default()).await?;
    let _: v1::VerifyResponse = client.verify_with_options(v1::VerifyWithOptionsRequest::default()).await?;
    let period = Some(Duration::from_secs(3_600));
    let _: AuditFeed = client.read_audit_merged(v1::ReadAuditRequest::default(), period).await?;
    let (matches, _): (AuditMatches, Option<v1::AuditSearched>) =
        client.search_audit_in_bulk(v1::AuditSearch::default(), period).await?;
    let _: Vec<v1::AuditPage> = matches.collect();
    Ok(())
}

async fn use_calls_of_feature_level_9(client: &Client) -> Result<(), Error> {
    let _: v1::RotateKeyResponse = client.force_rotate_key("k").await?;
    let _: v1::UpdateKeyPolicyResponse = client.update_key_policy(v1::UpdateKeyPolicyRequest::default()).await?;
    let _: v1::ConfirmHsmBackupResponse = client.confirm_hsm_backup("k", 1_u32).await?;
    let _: bool = client.confirm_backup(&[0; 32], v1::BackupPoint::default()).await?;
    let _: Option<v1::GetBackupStatusResponse> = client.backup_status().await?;
    Ok(())
}

async fn use_calls_of_feature_level_10(client: &Client, problem: v1::BackupProblem) -> Result<(), Error> {
    let _: Each<v1::SignResponse> = client.sign_batch(vec![v1::SignVersionRequest::default()]).await?;
    let _: v1::CreateJoinTicketResponse = client.create_witness_ticket(5_u64, 60_u32).await?;
    let _: v1::SetMemberRoleResponse = client.demote_voters(&[1_u64]).await?;
    let _: v1::TransferLeaderResponse = client.transfer_leader_to(2_u64).await?;
    let _: bool = client.confirm_backup_with_problem(&[0; 32], v1::BackupPoint::default(), problem).await?;
    let _: bool = client.is_serving_current_data().await?;
    let _: Client = client.for_leaked_versions().with_creation_time(1_u64).with_login_lifetime(Duration::from_secs(60));
    Ok(())
}

fn read_error_details(error: &Error, tried: &Tried) -> Option<&'static str> {
    let metadata: BTreeMap<String, String> = error.metadata();
    let _: Option<String> = error.approval_request();
    error.detail().or(tried.detail()).or(Detail::from_metadata(&metadata)).map(Detail::as_str)
}

fn copy_for_a_child_process(client: &Client) -> Client {
    client.copy_without_connections()
}

async fn use_credentials(endpoints: Endpoints) -> Result<(), Error> {
    let mut config: TokenConfig = TokenConfig::new(endpoints, "ca.pem", "app.key");
    (config.deadline, config.connect, config.domain) = (Duration::from_secs(1), Duration::from_secs(1), None);
    let _: (&Endpoints, &PathBuf, &PathBuf) = (&config.endpoints, &config.ca, &config.token_file);
    let client: Client = Client::with_token(&config)?;
    let new: NewCredential = client.create_credential(v1::CreateCredentialRequest::default()).await?;
    let _: (Option<SecretText>, Option<SecretText>, v1::Credential, u64) =
        (new.token(), new.secret, new.credential, new.revision);
    let login: LoginToken = client.login(Duration::from_secs(60).try_into().ok()).await?;
    let _: (&str, i64) = (login.token.expose(), login.expire_time.seconds);
    let _: v1::DeleteCredentialResponse = client.delete_credential("id").await?;
    let _: v1::ListCredentialsResponse = client.list_credentials(v1::ListCredentialsRequest::default()).await?;
    let _: v1::SetIssuerResponse = client.set_issuer(v1::SetIssuerRequest::default()).await?;
    let _: v1::DeleteIssuerResponse = client.delete_issuer("prod").await?;
    let _: v1::ListIssuersResponse = client.list_issuers().await?;
    let _: v1::SetIssuerKeysResponse = client.set_issuer_keys("prod", "{}").await?;
    Ok(())
}

async fn ask_every_node(client: &Client) -> Vec<(Endpoint, Result<bool, Error>)> {
    client.ask_each(Duration::from_secs(1), |node: Client| async move { node.is_serving().await }).await
}
