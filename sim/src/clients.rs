//! The main workload: clients that use keys, and an administrator who revokes and restores their rights. Each records
//! its requests and their outcomes in the history.

mod batches;
mod chunks;
mod revocation;
mod work_item;

pub use revocation::run_revocation_workload;

use crate::api::{ApiCall, CallResult};
use crate::cluster::SimProcess;
use crate::credentials::SimPrincipal;
use crate::history::{ClientOperation, ClientOutcome, HistoryEntry, NodeAttempt, Timestamp};
use crate::invariants::ciphertexts::IssuedCiphertext;
use crate::prng::Prng;
use crate::simulation::Simulation;
use claviger_core::decide::{IdempotencyKey, UpdateKeyRequest};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::keys::ciphertext::{Ciphertext, CiphertextHeader, EncryptionContext};
use claviger_core::keys::key::{Algorithm, KeyRecord, Labels};
use claviger_core::name::{KeyName, NodeId, RequestId, Revision};
use claviger_core::policy::Operation;
use claviger_core::secret::SecretBytes;
use claviger_server::service::{
    CreateKeyParams, DecryptRequest, EncryptRequest, KeyRequest, OptionalIdempotencyKey, ReadOptions, RequestContext,
    UpdateKeyParams,
};
use std::sync::Arc;
use std::time::Duration;

/// Most attempts of one change.
const ATTEMPTS_MAX: usize = 6;
/// After one operation in this many, a client also sends a re-encryption, a batch or a pipeline.
const BATCH_ONCE_IN: u64 = 10;
/// After one operation in this many, a client also encrypts or decrypts a chunk stream.
const CHUNKS_ONCE_IN: u64 = 20;

/// A simulated program that uses keys.
pub struct SimClient {
    sim: Arc<Simulation>,
    number: u64,
    prng: Prng,
    /// Generates plaintexts. It is separate so that they do not shift other random choices.
    plaintext_prng: Prng,
    /// For re-encryptions, batches and pipelines.
    batch_prng: Prng,
    /// For chunk streams.
    chunk_prng: Prng,
    /// The highest revision in any response so far.
    revision: u64,
    /// Keys that this client has disabled and will enable again.
    disabled_keys: Vec<u64>,
}

/// The response to a change: the key, and the revision.
type KeyResponse = (KeyRecord, Revision);

impl SimClient {
    /// Creates client `number`. `purpose` is part of the seed of its generators, so each instance of a client draws
    /// other values.
    pub fn new(sim: &Arc<Simulation>, number: u64, purpose: &str) -> SimClient {
        let prng = sim.new_prng_for_purpose(&format!("client {number}, {purpose}"));
        let plaintext_prng = sim.new_prng_for_purpose(&format!("plaintexts of client {number}, {purpose}"));
        let batch_prng = sim.new_prng_for_purpose(&format!("many items of client {number}, {purpose}"));
        let chunk_prng = sim.new_prng_for_purpose(&format!("chunks of client {number}, {purpose}"));
        SimClient {
            sim: sim.clone(),
            number,
            prng,
            plaintext_prng,
            batch_prng,
            chunk_prng,
            revision: 0,
            disabled_keys: Vec::new(),
        }
    }

    /// Runs random operations until the load ends.
    pub async fn run_until_load_ends(mut self) {
        while !self.sim.is_load_over() {
            tokio::time::sleep(Duration::from_millis(self.prng.in_range(0..self.sim.plan.pause_ms))).await;
            let keys = self.sim.key_numbers_of_client(self.number);
            let Some(key) = self.prng.pick(&keys).copied() else { return };
            self.operate_and_read_back(key).await;
            if self.batch_prng.is_true_once_in(BATCH_ONCE_IN) {
                self.run_re_encrypt_batch_or_pipeline(key).await;
            }
            if self.chunk_prng.is_true_once_in(CHUNKS_ONCE_IN) {
                self.run_random_stream_operation(key).await;
            }
        }
    }

    /// Runs one operation. If the revision advanced, it often reads the key right away, on a random node.
    async fn operate_and_read_back(&mut self, key: u64) {
        let revision = self.revision;
        self.run_random_key_operation(key).await;
        if self.revision > revision && self.prng.is_true_once_in(2) {
            self.get_key_and_record(key).await;
        }
    }

    async fn run_random_key_operation(&mut self, key: u64) {
        if let Some(at) = self.disabled_keys.iter().position(|k| *k == key)
            && !self.prng.is_true_once_in(4)
        {
            self.disabled_keys.swap_remove(at);
            self.change_key_with_retries(key, ClientOperation::Enable).await;
            return;
        }
        match self.prng.in_range(0..100) {
            0..8 => {
                let label = self.sim.next_unused_label_value();
                self.change_key_with_retries(key, ClientOperation::Create { label }).await;
            }
            8..18 => {
                self.change_key_with_retries(key, ClientOperation::Rotate).await;
            }
            18..24 => {
                self.disabled_keys.push(key);
                self.change_key_with_retries(key, ClientOperation::Disable).await;
            }
            24..32 => {
                let label = self.sim.next_unused_label_value();
                self.change_key_with_retries(key, ClientOperation::Relabel { label }).await;
            }
            32..50 => self.get_key_and_record(key).await,
            50..78 => self.encrypt_random_plaintext(key).await,
            _ => self.decrypt_random_ciphertext(key).await,
        }
    }

    fn random_node(&self) -> NodeId {
        *self.prng.pick(&self.sim.cluster.node_ids()).expect("a cluster has nodes")
    }

    fn random_timeout(&self) -> Duration {
        Duration::from_millis(self.prng.in_range(500..self.sim.plan.client_timeout_ms_max.max(1_000)))
    }

    fn new_call<'a>(&'a self, principal: &'a SimPrincipal, operation: Operation) -> ApiCall<'a> {
        ApiCall { cluster: &self.sim.cluster, principal, operation, timeout: self.random_timeout(), prng: &self.prng }
    }

    fn random_read_options(&self, stale_ms: u32) -> ReadOptions {
        let min_revision = if self.prng.is_true_once_in(2) { self.revision } else { 0 };
        ReadOptions { min_revision: Revision(min_revision), allow_stale_ms: stale_ms }
    }

    fn random_allowed_staleness_ms(&self) -> u32 {
        if self.prng.is_true_once_in(8) { self.prng.in_range(1..2_000) as u32 } else { 0 }
    }

    /// Half of the uses of keys come through another protocol, if the nodes allow it stale reads.
    fn random_protocol(&self) -> Protocol {
        match self.sim.plan.allow_stale_ms > 0 && self.prng.is_true_once_in(2) {
            true => Protocol::Other,
            false => Protocol::Grpc { stale_ms: self.random_allowed_staleness_ms() },
        }
    }

    fn caller_and_read_options(&self, protocol: Protocol) -> (SimPrincipal, ReadOptions) {
        let caller = self.sim.clients[self.number as usize].with_other_protocol(protocol == Protocol::Other);
        match protocol {
            Protocol::Grpc { stale_ms } => (caller, self.random_read_options(stale_ms)),
            Protocol::Other => (caller, ReadOptions::default()),
        }
    }

    /// How old the answer may be. Through another protocol, a refusal must be linearizable.
    fn allowed_staleness_of_answer_ms<T>(&self, protocol: Protocol, result: &CallResult<T>) -> u32 {
        match protocol {
            Protocol::Grpc { stale_ms } => stale_ms,
            Protocol::Other if result.served => self.sim.plan.allow_stale_ms,
            Protocol::Other => 0,
        }
    }

    /// Changes a key, with or without a request id. Without one, it does not retry after an unknown outcome.
    pub async fn change_key_with_retries(&mut self, key: u64, op: ClientOperation) -> ClientOutcome {
        let invoked = self.sim.trace.next_unique_timestamp();
        let idempotency_key: OptionalIdempotencyKey = (!self.prng.is_true_once_in(3))
            .then(|| IdempotencyKey::new(RequestId(self.prng.bytes()), format!("{key} {op:?}").as_bytes()));
        let (mut attempts, mut unknown) = (Vec::new(), false);
        let mut outcome = ClientOutcome::NotDone;
        let mut revision = 0;
        for _ in 0..ATTEMPTS_MAX {
            let result = self.send_key_change_once(key, op, idempotency_key.clone()).await;
            attempts.extend(attempt_if_received(&result));
            (outcome, revision) = to_outcome_and_revision(result);
            unknown |= outcome == ClientOutcome::Unknown;
            if !matches!(outcome, ClientOutcome::Unknown | ClientOutcome::NotDone)
                || (unknown && idempotency_key.is_none())
                || self.sim.is_load_over()
            {
                break;
            }
            tokio::time::sleep(Duration::from_millis(self.prng.in_range(50..1_500))).await;
        }
        if matches!(outcome, ClientOutcome::NotDone | ClientOutcome::Denied) && unknown {
            outcome = ClientOutcome::Unknown;
        }
        let completed = (outcome != ClientOutcome::Unknown).then(|| self.sim.trace.next_unique_timestamp());
        self.track_revision_and_check_versions(key, &outcome, revision);
        let stopped_waiting = self.sim.trace.next_unique_timestamp();
        let entry = HistoryEntry {
            client: self.number,
            key,
            op,
            invoked,
            completed,
            stopped_waiting,
            outcome: outcome.clone(),
            revision,
            attempts,
        };
        self.sim.record_client_operation(entry);
        outcome
    }

    async fn send_key_change_once(
        &self,
        key: u64,
        op: ClientOperation,
        idempotency_key: OptionalIdempotencyKey,
    ) -> CallResult<KeyResponse> {
        let name = self.sim.keys[key as usize].clone();
        let operation = match op {
            ClientOperation::Create { .. } => Operation::CreateKey,
            ClientOperation::Rotate => Operation::RotateKey,
            ClientOperation::Disable => Operation::DisableKey,
            ClientOperation::Enable => Operation::EnableKey,
            ClientOperation::Relabel { .. } => Operation::UpdateKey,
            ClientOperation::Get | ClientOperation::Encrypt { .. } | ClientOperation::Decrypt { .. } => {
                unreachable!("not a change")
            }
        };
        let call = self.new_call(&self.sim.root, operation);
        let result = call
            .run_on_node(self.random_node(), move |process, ctx| {
                Box::pin(execute_key_change_on_node(process, ctx, name, op, idempotency_key))
            })
            .await;
        self.check_change_not_accepted_while_sealed(&result);
        result
    }

    async fn get_key_and_record(&mut self, key: u64) {
        let (invoked, read) = (self.sim.trace.next_unique_timestamp(), self.random_read_options(0));
        let name = self.sim.keys[key as usize].clone();
        let call = self.new_call(&self.sim.root, Operation::GetKey);
        let result = call.run_on_node(self.random_node(), move |process, ctx| {
            Box::pin(async move {
                process.node.service().get_key(ctx, name, read).await.map(|found| (found.key, found.revision))
            })
        });
        let result = result.await;
        self.check_read_not_served_while_sealed(&result, 0);
        let attempts = attempt_if_received(&result).into_iter().collect();
        let (outcome, revision) = to_outcome_and_revision(result);
        self.record_read_only_operation(key, ClientOperation::Get, invoked, outcome, (revision, read), attempts);
    }

    /// Records a call that changes nothing in the history.
    fn record_read_only_operation(
        &mut self,
        key: u64,
        op: ClientOperation,
        invoked: Timestamp,
        outcome: ClientOutcome,
        read: (u64, ReadOptions),
        attempts: Vec<NodeAttempt>,
    ) {
        let outcome = if outcome == ClientOutcome::Unknown { ClientOutcome::NotDone } else { outcome };
        let (revision, read_options) = read;
        if revision > 0 {
            self.sim.invariants.time.check_response_meets_min_revision(
                self.number,
                read_options.min_revision.0,
                revision,
            );
        }
        self.track_revision_and_check_versions(key, &outcome, revision);
        let stopped_waiting = self.sim.trace.next_unique_timestamp();
        let completed = Some(stopped_waiting);
        self.sim.record_client_operation(HistoryEntry {
            client: self.number,
            key,
            op,
            invoked,
            completed,
            stopped_waiting,
            outcome,
            revision,
            attempts,
        });
    }

    fn track_revision_and_check_versions(&mut self, key: u64, outcome: &ClientOutcome, revision: u64) {
        self.revision = self.revision.max(revision);
        if let ClientOutcome::Key(record) = outcome {
            self.sim.invariants.versions.check_key_record_versions_consistent(key, record);
        }
    }

    fn check_read_not_served_while_sealed<T>(&self, result: &CallResult<T>, stale_ms: u32) {
        self.check_not_served_while_sealed(result, result.responded, stale_ms);
    }

    /// A node that was sealed during a change may still acknowledge it: the change has happened, and the response
    /// reveals no secret.
    fn check_change_not_accepted_while_sealed<T>(&self, result: &CallResult<T>) {
        self.check_not_served_while_sealed(result, None, 0);
    }

    fn check_not_served_while_sealed<T>(&self, result: &CallResult<T>, responded: Option<Timestamp>, stale_ms: u32) {
        if let (Some(received), true) = (result.received, result.answer.is_some() || result.served) {
            let stale = Duration::from_millis(stale_ms.into());
            self.sim.invariants.sealed.check_request_refused_if_sealed(
                result.node,
                (received, responded),
                stale,
                result.served,
            );
        }
    }

    async fn encrypt_random_plaintext(&mut self, key: u64) {
        let (invoked, protocol) = (self.sim.trace.next_unique_timestamp(), self.random_protocol());
        let (caller, read) = self.caller_and_read_options(protocol);
        let plaintext = self.random_leak_watched_plaintext(&self.prng);
        let context_value = self.prng.is_true_once_in(2).then(|| format!("context {}", self.prng.in_range(0..1_000)));
        let name = self.sim.keys[key as usize].clone();
        let job = EncryptJob { sim: self.sim.clone(), key, name, plaintext, context_value, read };
        let call = self.new_call(&caller, Operation::Encrypt);
        let result = call
            .run_key_use_on_node(
                self.random_node(),
                move |process, ctx| Box::pin(job.encrypt_and_check_ciphertext(process, ctx)),
                |issued| issued.version,
            )
            .await;
        let stale_ms = self.allowed_staleness_of_answer_ms(protocol, &result);
        self.check_read_not_served_while_sealed(&result, stale_ms);
        let attempts = attempt_if_received(&result).into_iter().collect();
        let (outcome, revision) = match result.answer {
            Some(Ok(stored)) => self.remember_issued_ciphertext(stored),
            Some(Err(error)) => (client_outcome_of_error(&error), 0),
            None => (ClientOutcome::NotDone, 0),
        };
        self.record_read_only_operation(
            key,
            ClientOperation::Encrypt { stale_ms },
            invoked,
            outcome,
            (revision, read),
            attempts,
        );
    }

    /// Stores a ciphertext for later decryption. Returns the outcome that its header shows, and the response's
    /// revision.
    fn remember_issued_ciphertext(&self, stored: IssuedCiphertext) -> (ClientOutcome, u64) {
        let header = *Ciphertext::parse(&stored.ciphertext).expect("parsed once before").header();
        let (version, revision) = (stored.version, stored.revision);
        self.sim.invariants.secret_leak.scan_for_secrets("a ciphertext", &stored.ciphertext);
        self.sim.invariants.ciphertexts.remember_ciphertext(stored);
        (ClientOutcome::Encrypted { id: header.key, version, material: header.material }, revision)
    }

    /// Unique random bytes. The secret-leak checker reports them wherever they appear unencrypted.
    fn random_leak_watched_plaintext(&self, prng: &Prng) -> Vec<u8> {
        let width = prng.log_uniform(1, 300) as usize;
        let blocks = std::iter::repeat_with(|| self.plaintext_prng.bytes::<32>()).flatten();
        let plaintext: Vec<u8> = blocks.take(width).collect();
        self.sim
            .invariants
            .secret_leak
            .watch_for_secret_until_evicted(&format!("a plaintext of client {}", self.number), &plaintext);
        plaintext
    }

    async fn decrypt_random_ciphertext(&mut self, key: u64) {
        let Some(stored) = self.sim.invariants.ciphertexts.pick_random_ciphertext_of_key(key, &self.prng) else {
            return;
        };
        let (node, protocol) = (self.random_node(), self.random_protocol());
        let wrong_context = self.prng.is_true_once_in(10);
        self.decrypt_on_node_and_check(node, stored, protocol, wrong_context).await;
    }

    /// Decrypts a stored ciphertext on `node`, with the right context or a wrong one.
    pub async fn decrypt_on_node_and_check(
        &mut self,
        node: NodeId,
        stored: IssuedCiphertext,
        protocol: Protocol,
        wrong_context: bool,
    ) -> ClientOutcome {
        let (key, invoked) = (stored.key, self.sim.trace.next_unique_timestamp());
        let (caller, read) = self.caller_and_read_options(protocol);
        let name = self.sim.keys[key as usize].clone();
        let context_value = if wrong_context { Some("another context".to_owned()) } else { stored.context.clone() };
        let request = DecryptRequest {
            name,
            version: 0,
            ciphertext: stored.ciphertext.clone(),
            context: encryption_context(context_value.as_deref()),
            read,
        };
        let call = self.new_call(&caller, Operation::Decrypt);
        let result = call.run_key_use_on_node(
            node,
            move |process, ctx| {
                Box::pin(async move {
                    let (clear, revision) = process.node.service().decrypt(ctx, request).await?;
                    Ok((clear.plaintext.expose().to_vec(), revision.0))
                })
            },
            |_| stored.version,
        );
        let result = result.await;
        let stale_ms = self.allowed_staleness_of_answer_ms(protocol, &result);
        self.check_read_not_served_while_sealed(&result, stale_ms);
        let attempts = attempt_if_received(&result).into_iter().collect();
        let (answer, revision) = match result.answer {
            Some(Ok((plaintext, revision))) => (Some(Ok(plaintext)), revision),
            Some(Err(error)) => (Some(Err(error)), 0),
            None => (None, 0),
        };
        let ciphertexts = &self.sim.invariants.ciphertexts;
        match &answer {
            Some(answer) if wrong_context => ciphertexts.check_wrong_context_refused(node, &stored, answer),
            // A stale read may not see the key version yet.
            Some(answer) if stale_ms == 0 || answer.is_ok() => {
                ciphertexts.check_decrypted_to_plaintext(node, &stored, answer)
            }
            Some(_) | None => {}
        }
        let outcome = match answer {
            Some(Ok(_)) => ClientOutcome::Decrypted,
            Some(Err(error)) => client_outcome_of_error(&error),
            None => ClientOutcome::NotDone,
        };
        let op = ClientOperation::Decrypt { version: stored.version, stale_ms };
        self.record_read_only_operation(key, op, invoked, outcome.clone(), (revision, read), attempts);
        outcome
    }
}

/// How a use of a key reaches the node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// Our own gRPC.
    Grpc {
        /// The staleness that the request accepts, in milliseconds.
        stale_ms: u32,
    },
    /// Transit, AWS, Google or KMIP, whose requests have no read options.
    Other,
}

impl Protocol {
    /// Our own gRPC, with its defaults.
    pub const LINEARIZABLE: Protocol = Protocol::Grpc { stale_ms: 0 };
}

/// The part of an encrypt call that runs on the node.
struct EncryptJob {
    sim: Arc<Simulation>,
    key: u64,
    name: KeyName,
    plaintext: Vec<u8>,
    context_value: Option<String>,
    read: ReadOptions,
}

impl EncryptJob {
    async fn encrypt_and_check_ciphertext(
        self,
        process: SimProcess,
        ctx: &RequestContext,
    ) -> Result<IssuedCiphertext, Error> {
        let EncryptJob { sim, key, name, plaintext, context_value, read } = self;
        let request = EncryptRequest {
            name,
            version: 0,
            plaintext: SecretBytes::from_vec(plaintext.clone()),
            context: encryption_context(context_value.as_deref()),
            read,
        };
        let (sealed, revision) = process.node.service().encrypt(ctx, request).await?;
        check_ciphertext_nonce_and_version(&sim, &process, key, &sealed.ciphertext);
        Ok(IssuedCiphertext {
            key,
            version: sealed.version,
            ciphertext: sealed.ciphertext,
            plaintext,
            context: context_value,
            revision: revision.0,
        })
    }
}

/// Checks the nonce and key version of a new ciphertext. Runs on the node that created it, right after the encryption.
fn check_ciphertext_nonce_and_version(sim: &Simulation, process: &SimProcess, key: u64, ciphertext: &[u8]) {
    check_header_nonce_and_version(
        sim,
        process,
        key,
        Ciphertext::parse(ciphertext).expect("a node returns a well-formed ciphertext").header(),
    );
}

/// Like [`check_ciphertext_nonce_and_version`], given only the header.
fn check_header_nonce_and_version(sim: &Simulation, process: &SimProcess, key: u64, header: &CiphertextHeader) {
    sim.invariants.nonces.check_salt_and_nonce_unique(header);
    if let Some(oracle) = sim.oracle.get() {
        let committed = oracle.decrypt_key_record(&process.node.ledger().view(), &sim.keys[key as usize]);
        let (id, version, material) = (header.key, header.version, header.material);
        sim.invariants.versions.check_encrypted_with_committed_version(key, id, version, material, committed.as_ref());
    }
}

async fn execute_key_change_on_node(
    process: SimProcess,
    ctx: &RequestContext,
    name: KeyName,
    op: ClientOperation,
    idempotency_key: OptionalIdempotencyKey,
) -> Result<KeyResponse, Error> {
    let service = process.node.service();
    match op {
        ClientOperation::Create { label } => {
            let request = CreateKeyParams {
                name,
                algorithm: Algorithm::Aes256Gcm,
                labels: single_label_with_number(label),
                options: Default::default(),
                idempotency_key,
            };
            service.create_key(ctx, request).await
        }
        ClientOperation::Rotate => service.rotate_key(ctx, KeyRequest { name, idempotency_key }).await,
        ClientOperation::Disable => service.disable_key(ctx, KeyRequest { name, idempotency_key }).await,
        ClientOperation::Enable => service.enable_key(ctx, KeyRequest { name, idempotency_key }).await,
        ClientOperation::Relabel { label } => {
            let labels = Some(single_label_with_number(label));
            let request =
                UpdateKeyParams { name, change: UpdateKeyRequest { labels, ..Default::default() }, idempotency_key };
            service.update_key(ctx, request).await
        }
        ClientOperation::Get | ClientOperation::Encrypt { .. } | ClientOperation::Decrypt { .. } => {
            unreachable!("not a change")
        }
    }
}

pub(crate) fn single_label_with_number(label: u32) -> Labels {
    Labels::from([("n".parse().expect("a name"), label.to_string().parse().expect("digits are a name"))])
}

fn encryption_context(context_value: Option<&str>) -> EncryptionContext {
    context_value.map_or_else(EncryptionContext::empty, |value| {
        EncryptionContext::new(&[("what", value)]).expect("one short pair")
    })
}

pub(crate) fn attempt_if_received<T>(result: &CallResult<T>) -> Option<NodeAttempt> {
    let received = result.received?;
    Some(NodeAttempt { node: result.node, received, responded: result.responded, served: result.served })
}

/// The outcome and revision of a call that reads or changes a key's metadata.
fn to_outcome_and_revision(result: CallResult<KeyResponse>) -> (ClientOutcome, u64) {
    match result.answer {
        Some(Ok((key, revision))) => (ClientOutcome::Key(Box::new(key)), revision.0),
        Some(Err(error)) => (client_outcome_of_error(&error), 0),
        None if result.received.is_none() => (ClientOutcome::NotDone, 0),
        None => (ClientOutcome::Unknown, 0),
    }
}

/// Classifies an error by what it tells the client about the operation.
fn client_outcome_of_error(error: &Error) -> ClientOutcome {
    match error {
        Error::InvalidRequest(InvalidRequest::Disabled) => ClientOutcome::Disabled,
        Error::InvalidRequest(InvalidRequest::NotFound) => ClientOutcome::NotFound,
        Error::InvalidRequest(InvalidRequest::AlreadyExists) => ClientOutcome::Exists,
        Error::Denied => ClientOutcome::Denied,
        // The service guarantees that these had no effect.
        Error::Unavailable(
            UnavailableReason::Sealed | UnavailableReason::NoQuorum | UnavailableReason::NotInitialized,
        ) => ClientOutcome::NotDone,
        Error::InvalidRequest(_) | Error::Unauthenticated(_) => ClientOutcome::NotDone,
        Error::Unavailable(_) | Error::Internal(_) => ClientOutcome::Unknown,
    }
}
