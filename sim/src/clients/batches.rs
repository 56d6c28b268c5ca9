//! Workload for re-encryptions, batches (often with one invalid item) and pipelines. The history records each item as
//! one operation, and a re-encryption as two: a decryption and an encryption at the same time.

use super::work_item::{ItemAction, WorkItem};
use super::{SimClient, attempt_if_received, check_ciphertext_nonce_and_version, client_outcome_of_error};
use crate::api::{ApiCall, CallResult, PipelineConnection, PipelineItemResult};
use crate::cluster::SimProcess;
use crate::history::{ClientOperation, ClientOutcome, NodeAttempt};
use crate::invariants::Invariant;
use crate::invariants::ciphertexts::IssuedCiphertext;
use claviger_core::audit::OutcomeCode;
use claviger_core::error::Error;
use claviger_core::name::{NodeId, Revision};
use claviger_core::policy::Operation;
use claviger_server::service::{
    BatchRequest, BatchResponse, PipelineItem, PipelineOutput, ReadOptions, RequestContext,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Upper bound on the valid items of one batch, or of one burst on a pipeline.
const ITEMS_MAX: u64 = 5;
/// Upper bound on the bursts of one pipeline.
const BURSTS_MAX: u64 = 6;

/// The operation that all items of one batch share.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BatchKind {
    Encrypt,
    Decrypt,
    ReEncrypt,
}

/// The response to one item, and the revision that it was computed from.
type ItemResponse = Result<(PipelineOutput, u64), Error>;

/// Whether the node served each item of a batch, even if the response is lost.
type ServedFlags = Arc<Mutex<Vec<bool>>>;

impl SimClient {
    /// Sends a re-encryption, a batch or a pipeline.
    pub(super) async fn run_re_encrypt_batch_or_pipeline(&mut self, key: u64) {
        match self.batch_prng.in_range(0..5) {
            0 => self.re_encrypt_random_ciphertext(key).await,
            1..3 => self.send_and_record_random_batch(key).await,
            _ => self.run_pipeline(key).await,
        }
    }

    fn random_batch_timeout(&self) -> Duration {
        Duration::from_millis(self.batch_prng.in_range(500..self.sim.plan.client_timeout_ms_max.max(1_000)))
    }

    fn random_batch_node(&self) -> NodeId {
        *self.batch_prng.pick(&self.sim.cluster.node_ids()).expect("a cluster has nodes")
    }

    fn new_batch_call(&self, operation: Operation) -> ApiCall<'_> {
        let principal = &self.sim.clients[self.number as usize];
        ApiCall {
            cluster: &self.sim.cluster,
            principal,
            operation,
            timeout: self.random_batch_timeout(),
            prng: &self.batch_prng,
        }
    }

    fn random_batch_read_options(&self) -> ReadOptions {
        let allow_stale_ms =
            if self.batch_prng.is_true_once_in(8) { self.batch_prng.in_range(1..2_000) as u32 } else { 0 };
        ReadOptions {
            min_revision: Revision(if self.batch_prng.is_true_once_in(2) { self.revision } else { 0 }),
            allow_stale_ms,
        }
    }

    /// A random item of `kind`. `None` if it needs a ciphertext and the key has none yet.
    fn random_item(&self, key: u64, kind: BatchKind, read: ReadOptions) -> Option<WorkItem> {
        let context_value =
            self.batch_prng.is_true_once_in(2).then(|| format!("context {}", self.batch_prng.in_range(0..1_000)));
        let pick_ciphertext = || self.sim.invariants.ciphertexts.pick_random_ciphertext_of_key(key, &self.batch_prng);
        let action = match kind {
            BatchKind::Encrypt => {
                ItemAction::Encrypt { plaintext: self.random_leak_watched_plaintext(&self.batch_prng), context_value }
            }
            BatchKind::Decrypt => {
                ItemAction::Decrypt { stored: pick_ciphertext()?, wrong_context: self.batch_prng.is_true_once_in(10) }
            }
            BatchKind::ReEncrypt => ItemAction::ReEncrypt { stored: pick_ciphertext()?, context_value },
        };
        let name = self.sim.keys[key as usize].clone();
        Some(WorkItem { key, name, action, invoked: self.sim.trace.next_unique_timestamp(), read })
    }

    fn invalid_item(&self, key: u64, decrypts: bool, read: ReadOptions) -> WorkItem {
        let absent = "tenants/acme/keys/nobody-makes-this".parse().expect("a good name");
        let name = if decrypts { self.sim.keys[key as usize].clone() } else { absent };
        WorkItem {
            key,
            name,
            action: ItemAction::Invalid { decrypts },
            invoked: self.sim.trace.next_unique_timestamp(),
            read,
        }
    }

    /// A few random items for the client's keys, usually with one invalid item among them.
    fn random_items_usually_one_invalid(&self, key: u64, kind: BatchKind, read: ReadOptions) -> Vec<WorkItem> {
        let keys = self.sim.key_numbers_of_client(self.number);
        let count = self.batch_prng.in_range(1..ITEMS_MAX + 1);
        let keys = (0..count).map(|nth| if nth == 0 { key } else { *self.batch_prng.pick(&keys).unwrap_or(&key) });
        let mut items: Vec<WorkItem> = keys.filter_map(|key| self.random_item(key, kind, read)).collect();
        if !self.batch_prng.is_true_once_in(4) {
            let at = self.batch_prng.in_range(0..items.len() as u64 + 1) as usize;
            items.insert(at, self.invalid_item(key, kind != BatchKind::Encrypt, read));
        }
        items
    }

    async fn re_encrypt_random_ciphertext(&mut self, key: u64) {
        let Some(item) = self.random_item(key, BatchKind::ReEncrypt, self.random_batch_read_options()) else { return };
        let (request, sim) = (item.to_re_encrypt_request(), self.sim.clone());
        let call = self.new_batch_call(Operation::ReEncrypt);
        let result = call.run_on_node(self.random_batch_node(), move |process, ctx| {
            Box::pin(async move {
                let (done, revision) = process.node.service().re_encrypt(ctx, request).await?;
                check_ciphertext_nonce_and_version(&sim, &process, key, &done.ciphertext);
                Ok((PipelineOutput::ReEncrypted(done), revision.0))
            })
        });
        let result = result.await;
        self.check_and_record_item(item, result.node, attempt_if_received(&result), result.answer);
    }

    async fn send_and_record_random_batch(&mut self, key: u64) {
        let kind = match self.batch_prng.in_range(0..4) {
            0..2 => BatchKind::Encrypt,
            2 => BatchKind::Decrypt,
            _ => BatchKind::ReEncrypt,
        };
        let read = self.random_batch_read_options();
        let items = self.random_items_usually_one_invalid(key, kind, read);
        let operation = match kind {
            BatchKind::Encrypt => Operation::BatchEncrypt,
            BatchKind::Decrypt => Operation::BatchDecrypt,
            BatchKind::ReEncrypt => Operation::BatchReEncrypt,
        };
        let (job, served) = ((self.sim.clone(), items.clone(), kind, read), ServedFlags::default());
        let served_on_node = served.clone();
        let call = self.new_batch_call(operation);
        let result = call.run_batch_on_node(
            self.random_batch_node(),
            move |process, ctx| {
                Box::pin(async move { execute_batch_on_node(&process, ctx, job, &served_on_node).await })
            },
            expected_item_audit_outcomes,
        );
        let result = result.await;
        let served = std::mem::take(&mut *served.lock());
        self.check_and_record_batch_items(items, result, &served);
    }

    fn check_and_record_batch_items(
        &mut self,
        items: Vec<WorkItem>,
        result: CallResult<BatchResponses>,
        served: &[bool],
    ) {
        let call_attempt = attempt_if_received(&result);
        let node = result.node;
        let mut answers = match result.answer {
            Some(Ok(BatchResponses { responses, .. })) => responses.into_iter().map(Some).collect(),
            Some(Err(error)) => items.iter().map(|_| Some(Err(error.clone()))).collect(),
            None => Vec::new(),
        };
        answers.resize_with(items.len(), || None);
        for (nth, (item, answer)) in items.into_iter().zip(answers).enumerate() {
            let served = served.get(nth).copied().unwrap_or(false);
            let attempt =
                call_attempt.map(|call_attempt| NodeAttempt { served: call_attempt.served && served, ..call_attempt });
            self.check_and_record_item(item, node, attempt, answer);
        }
    }

    /// Opens a pipeline and sends bursts of items. Then it either half-closes the stream or breaks the connection.
    async fn run_pipeline(&mut self, key: u64) {
        let (node, sim) = (self.random_batch_node(), self.sim.clone());
        let pending: Arc<Mutex<BTreeMap<u64, WorkItem>>> = Arc::default();
        let pending_on_node = pending.clone();
        let on_response = move |process: &SimProcess, id: u64, done: &PipelineOutput| {
            if let (Some(item), Some(ciphertext)) = (pending_on_node.lock().get(&id), response_ciphertext(done)) {
                check_ciphertext_nonce_and_version(&sim, process, item.key, ciphertext);
            }
        };
        let Some(mut connection) = self.new_batch_call(Operation::Pipeline).open_pipeline(node, on_response).await
        else {
            return;
        };
        for _ in 0..self.batch_prng.in_range(1..BURSTS_MAX + 1) {
            self.send_pipeline_burst(key, &connection, &pending);
            if !self.receive_pending_pipeline_responses(node, &mut connection, &pending).await
                || self.sim.is_load_over()
            {
                break;
            }
            tokio::time::sleep(Duration::from_millis(self.batch_prng.in_range(0..self.sim.plan.pause_ms * 2 + 1)))
                .await;
        }
        if self.batch_prng.is_true_once_in(2) {
            connection.disconnect();
        }
        // Unanswered items tell the client nothing.
        for (_, item) in std::mem::take(&mut *pending.lock()) {
            self.check_and_record_item(item, node, None, None);
        }
    }

    fn send_pipeline_burst(&self, key: u64, connection: &PipelineConnection, pending: &Mutex<BTreeMap<u64, WorkItem>>) {
        let kinds = [BatchKind::Encrypt, BatchKind::Decrypt, BatchKind::ReEncrypt];
        let kind = *self.batch_prng.pick(&kinds).unwrap_or(&BatchKind::Encrypt);
        for item in self.random_items_usually_one_invalid(key, kind, self.random_batch_read_options()) {
            let (id, request) = (item.invoked.order, item.to_pipeline_request());
            pending.lock().insert(id, item);
            // The send fails if the stream has ended. The item then stays unanswered.
            connection.requests.send(PipelineItem { id, req: request }).ok();
        }
    }

    /// Receives responses until every pending item has one. Returns false if that fails or times out.
    async fn receive_pending_pipeline_responses(
        &mut self,
        node: NodeId,
        connection: &mut PipelineConnection,
        pending: &Mutex<BTreeMap<u64, WorkItem>>,
    ) -> bool {
        let timeout = self.random_batch_timeout();
        while !pending.lock().is_empty() {
            let Ok(Some(result)) = tokio::time::timeout(timeout, connection.responses.recv()).await else {
                return false;
            };
            let PipelineItemResult { id, received, responded, answer } = result;
            let Some(item) = pending.lock().remove(&id) else {
                self.sim
                    .violations
                    .report(Invariant::NoNodeFailure, format!("node {node} answers an item twice, or an unknown item"));
                return false;
            };
            let attempt = NodeAttempt { node, received, responded: Some(responded), served: answer.is_ok() };
            self.check_and_record_item(item, node, Some(attempt), Some(answer));
        }
        true
    }

    /// Checks the outcome of an item, and records it in the history.
    fn check_and_record_item(
        &mut self,
        item: WorkItem,
        node: NodeId,
        attempt: Option<NodeAttempt>,
        answer: Option<ItemResponse>,
    ) {
        let stale = Duration::from_millis(item.read.allow_stale_ms.into());
        if let Some(NodeAttempt { received, responded, served, .. }) = attempt
            && (answer.is_some() || served)
        {
            self.sim.invariants.sealed.check_request_refused_if_sealed(node, (received, responded), stale, served);
        }
        let attempts: Vec<NodeAttempt> = attempt.into_iter().collect();
        match item.action.clone() {
            ItemAction::Invalid { .. } => self.check_invalid_item_refused(node, &answer),
            ItemAction::Encrypt { plaintext, context_value } => {
                self.record_encrypt(&item, plaintext, context_value, answer, attempts)
            }
            ItemAction::Decrypt { stored, wrong_context } => {
                self.check_and_record_decrypt(&item, node, &stored, wrong_context, answer, attempts)
            }
            ItemAction::ReEncrypt { stored, context_value } => {
                self.record_re_encrypt(&item, node, &stored, context_value, answer, attempts)
            }
        }
    }

    fn check_invalid_item_refused(&self, node: NodeId, answer: &Option<ItemResponse>) {
        let Some(answer) = answer else { return };
        self.sim
            .violations
            .report_unless(Invariant::NoNodeFailure, answer.is_err(), || format!("node {node} served an invalid item"));
    }

    fn record_encrypt(
        &mut self,
        item: &WorkItem,
        plaintext: Vec<u8>,
        context_value: Option<String>,
        answer: Option<ItemResponse>,
        attempts: Vec<NodeAttempt>,
    ) {
        let (outcome, revision) = match answer {
            Some(Ok((PipelineOutput::Encrypted(one), revision))) => {
                let (key, version, ciphertext) = (item.key, one.version, one.ciphertext);
                self.remember_issued_ciphertext(IssuedCiphertext {
                    key,
                    version,
                    ciphertext,
                    plaintext,
                    context: context_value,
                    revision,
                })
            }
            other => self.classify_failed_item(other),
        };
        let op = ClientOperation::Encrypt { stale_ms: item.read.allow_stale_ms };
        self.record_read_only_operation(item.key, op, item.invoked, outcome, (revision, item.read), attempts);
    }

    fn check_and_record_decrypt(
        &mut self,
        item: &WorkItem,
        node: NodeId,
        stored: &IssuedCiphertext,
        wrong_context: bool,
        answer: Option<ItemResponse>,
        attempts: Vec<NodeAttempt>,
    ) {
        let answer = answer.map(|response| response.map(|(done, revision)| (into_response_bytes(done), revision)));
        let decrypted =
            answer.as_ref().map(|response| response.as_ref().map(|(plain, _)| plain.clone()).map_err(Clone::clone));
        self.check_decryption(node, stored, wrong_context, item.read, decrypted);
        let (outcome, revision) = match answer {
            Some(Ok((_, revision))) => (ClientOutcome::Decrypted, revision),
            Some(Err(error)) => (client_outcome_of_error(&error), 0),
            None => (ClientOutcome::NotDone, 0),
        };
        let op = ClientOperation::Decrypt { version: stored.version, stale_ms: item.read.allow_stale_ms };
        self.record_read_only_operation(item.key, op, item.invoked, outcome, (revision, item.read), attempts);
    }

    fn record_re_encrypt(
        &mut self,
        item: &WorkItem,
        node: NodeId,
        stored: &IssuedCiphertext,
        context_value: Option<String>,
        answer: Option<ItemResponse>,
        attempts: Vec<NodeAttempt>,
    ) {
        let stale_ms = item.read.allow_stale_ms;
        let decrypt_op = ClientOperation::Decrypt { version: stored.version, stale_ms };
        match answer {
            Some(Ok((PipelineOutput::ReEncrypted(one), revision))) => {
                let (key, version, ciphertext) = (item.key, one.version, one.ciphertext);
                let plaintext = stored.plaintext.clone();
                // The new ciphertext is checked when it is decrypted later.
                let (outcome, _) = self.remember_issued_ciphertext(IssuedCiphertext {
                    key,
                    version,
                    ciphertext,
                    plaintext,
                    context: context_value,
                    revision,
                });
                let read = (revision, item.read);
                self.record_read_only_operation(
                    item.key,
                    decrypt_op,
                    item.invoked,
                    ClientOutcome::Decrypted,
                    read,
                    attempts.clone(),
                );
                self.record_read_only_operation(
                    item.key,
                    ClientOperation::Encrypt { stale_ms },
                    item.invoked,
                    outcome,
                    read,
                    attempts,
                );
            }
            other => {
                if let Some(Err(error)) = &other {
                    self.check_decryption(node, stored, false, item.read, Some(Err(error.clone())));
                }
                let (outcome, revision) = self.classify_failed_item(other);
                self.record_read_only_operation(
                    item.key,
                    decrypt_op,
                    item.invoked,
                    outcome,
                    (revision, item.read),
                    attempts,
                );
            }
        }
    }

    fn check_decryption(
        &self,
        node: NodeId,
        stored: &IssuedCiphertext,
        wrong_context: bool,
        read: ReadOptions,
        decrypted: Option<Result<Vec<u8>, Error>>,
    ) {
        let ciphertexts = &self.sim.invariants.ciphertexts;
        match decrypted {
            Some(decrypted) if wrong_context => ciphertexts.check_wrong_context_refused(node, stored, &decrypted),
            // A stale read may not see the key version yet.
            Some(decrypted) if read.allow_stale_ms == 0 || decrypted.is_ok() => {
                ciphertexts.check_decrypted_to_plaintext(node, stored, &decrypted)
            }
            Some(_) | None => {}
        }
    }

    /// The outcome of an item that failed, had no response, or had a response of the wrong kind.
    fn classify_failed_item(&self, answer: Option<ItemResponse>) -> (ClientOutcome, u64) {
        match answer {
            Some(Err(error)) => (client_outcome_of_error(&error), 0),
            Some(Ok(_)) => {
                self.sim.violations.report(Invariant::NoNodeFailure, "an item got a response of the wrong kind".into());
                (ClientOutcome::NotDone, 0)
            }
            None => (ClientOutcome::NotDone, 0),
        }
    }
}

/// The responses to the items of a batch, and the operation that each is audited as.
struct BatchResponses {
    operation: Operation,
    responses: Vec<ItemResponse>,
}

fn expected_item_audit_outcomes(answers: &BatchResponses) -> Vec<(Operation, OutcomeCode)> {
    answers.responses.iter().map(|response| (answers.operation, OutcomeCode::from_result(response))).collect()
}

type BatchJob = (Arc<crate::simulation::Simulation>, Vec<WorkItem>, BatchKind, ReadOptions);

/// The part of a batch call that runs on the node.
async fn execute_batch_on_node(
    process: &SimProcess,
    ctx: &RequestContext,
    job: BatchJob,
    served: &ServedFlags,
) -> Result<BatchResponses, Error> {
    let (sim, items, kind, read) = job;
    let service = process.node.service();
    let (operation, responses) = match kind {
        BatchKind::Encrypt => {
            let request = BatchRequest::new(items.iter().map(|item| Ok(item.to_encrypt_request())), read)?;
            (
                Operation::Encrypt,
                to_item_responses(service.batch_encrypt(ctx, request).await?, PipelineOutput::Encrypted),
            )
        }
        BatchKind::Decrypt => {
            let request = BatchRequest::new(items.iter().map(|item| Ok(item.to_decrypt_request())), read)?;
            (
                Operation::Decrypt,
                to_item_responses(service.batch_decrypt(ctx, request).await?, PipelineOutput::Decrypted),
            )
        }
        BatchKind::ReEncrypt => {
            let request = BatchRequest::new(items.iter().map(|item| Ok(item.to_re_encrypt_request())), read)?;
            (
                Operation::ReEncrypt,
                to_item_responses(service.batch_re_encrypt(ctx, request).await?, PipelineOutput::ReEncrypted),
            )
        }
    };
    let is_complete = responses.len() == items.len();
    sim.violations.report_unless(Invariant::NoNodeFailure, is_complete, || {
        format!("{} answers to {} items", responses.len(), items.len())
    });
    for (item, response) in items.iter().zip(&responses) {
        if let Some(ciphertext) = response.as_ref().ok().and_then(|(done, _)| response_ciphertext(done)) {
            check_ciphertext_nonce_and_version(&sim, process, item.key, ciphertext);
        }
    }
    *served.lock() = responses.iter().map(Result::is_ok).collect();
    Ok(BatchResponses { operation, responses })
}

fn to_item_responses<T>(batched: BatchResponse<T>, done: fn(T) -> PipelineOutput) -> Vec<ItemResponse> {
    let revision = batched.revision.0;
    batched.answers.into_iter().map(|answer| answer.map(|one| (done(one), revision))).collect()
}

fn response_ciphertext(done: &PipelineOutput) -> Option<&[u8]> {
    match done {
        PipelineOutput::Encrypted(one) => Some(&one.ciphertext),
        PipelineOutput::ReEncrypted(one) => Some(&one.ciphertext),
        PipelineOutput::Decrypted(_) => None,
    }
}

fn into_response_bytes(done: PipelineOutput) -> Vec<u8> {
    match done {
        PipelineOutput::Decrypted(one) => one.plaintext.expose().to_vec(),
        PipelineOutput::Encrypted(one) => one.ciphertext,
        PipelineOutput::ReEncrypted(one) => one.ciphertext,
    }
}
