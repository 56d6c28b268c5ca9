//! Workload of a program without a certificate. In each round an administrator creates a credential for it, and deletes
//! that while the program encrypts, streams and changes a key with the access key and with a login token.

use crate::api::{ApiCall, PipelineItemResult};
use crate::clients::{attempt_if_received, single_label_with_number};
use crate::credentials::SimPrincipal;
use crate::history::NodeAttempt;
use crate::invariants::Invariant;
use crate::invariants::revocation::TokenUse;
use crate::invariants::tenants::GrantedRight;
use crate::prng::Prng;
use crate::simulation::Simulation;
use crate::teams::{change_grants, parse_tenant};
use claviger_core::credential::CredentialId;
use claviger_core::decide::{NewCredential, UpdateKeyRequest};
use claviger_core::error::{Error, TokenRefused};
use claviger_core::keys::ciphertext::EncryptionContext;
use claviger_core::keys::key::{Algorithm, Labels};
use claviger_core::name::{KeyName, NodeId, Revision};
use claviger_core::policy::{GrantUse, Operation};
use claviger_core::secret::SecretBytes;
use claviger_server::service::{
    ChangeGrantsRequest, CreateKeyParams, EncryptRequest, PipelineItem, PipelineRequest, ReadOptions, UpdateKeyParams,
};
use futures_util::future::{join, join_all, join4};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const TENANT: &str = "pods";
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the program goes on after a deletion: longer than any answer may be stale.
const CALLS_AFTER_DELETION_FOR: Duration = Duration::from_secs(3);

/// Runs rounds until the load ends.
pub async fn run_token_workload(sim: Arc<Simulation>) {
    let (prng, identity) =
        (sim.new_prng_for_purpose("token calls"), SimPrincipal::new(sim.plan.seed, "service", "pod"));
    Program { sim, prng, identity }.set_up_and_run_rounds().await;
}

struct Program {
    sim: Arc<Simulation>,
    prng: Prng,
    identity: SimPrincipal,
}

/// The calls with one credential.
struct Round<'a> {
    program: &'a Program,
    /// The program with each of its tokens.
    callers: Vec<SimPrincipal>,
    uses: Mutex<Vec<TokenUse>>,
    has_deletion_begun: AtomicBool,
    is_over: AtomicBool,
}

impl Program {
    /// Like all changes of the administrator, returns `None` when the load has ended.
    async fn set_up_and_run_rounds(&self) -> Option<()> {
        self.create_key_and_grants().await?;
        loop {
            let (id, access_key) = self.create_credential().await?;
            let nodes = self.sim.cluster.nodes_that_support_teams();
            let logins = join_all(nodes.into_iter().map(|node| self.log_in(node, &access_key))).await;
            let callers = logins.into_iter().flatten().take(1).chain([access_key]).collect();
            let (has_deletion_begun, is_over) = Default::default();
            Round { program: self, callers, uses: Mutex::default(), has_deletion_begun, is_over }.run(id).await?;
            self.sleep_random_ms(5_000..40_000).await;
        }
    }

    async fn create_key_and_grants(&self) -> Option<()> {
        let call = self.new_call(&self.sim.root, Operation::CreateKey);
        let created = call.retry_until_acknowledged(
            &self.sim,
            |process, ctx, idempotency_key| {
                let (algorithm, labels, options) = (Algorithm::Aes256Gcm, Labels::new(), Default::default());
                let request = CreateKeyParams { name: key_name(), algorithm, labels, options, idempotency_key };
                Box::pin(async move { process.node.service().create_key(ctx, request).await })
            },
            |_| (),
        );
        created.await?;
        for usage in [GrantUse::Encrypt, GrantUse::Manage] {
            let change = GrantedRight::new(&self.identity.id, TENANT, "*", usage).to_change();
            let call = self.new_call(&self.sim.root, Operation::AddGrants);
            let granted = call.retry_until_acknowledged(
                &self.sim,
                |process, ctx, idempotency_key| {
                    let request = ChangeGrantsRequest { tenant: parse_tenant(TENANT), change, idempotency_key };
                    Box::pin(change_grants(process, ctx, request))
                },
                |_| (),
            );
            granted.await?;
        }
        Some(())
    }

    /// Returns the program with the new access key.
    async fn create_credential(&self) -> Option<(CredentialId, SimPrincipal)> {
        let (call, identity) = (self.new_call(&self.sim.root, Operation::CreateCredential), self.identity.id.clone());
        let created = call.retry_until_acknowledged(
            &self.sim,
            |process, ctx, idempotency_key| {
                let new =
                    NewCredential { identity, tenant: None, subject: None, lifetime_ms: None, login_lifetime_ms: None };
                Box::pin(async move { process.node.service().create_credential(ctx, new, idempotency_key).await })
            },
            |_| (),
        );
        let created = created.await?;
        let (id, secret) = (created.credential.id, created.secret.expect("an access key has a secret"));
        self.sim
            .invariants
            .secret_leak
            .watch_secrets_and_rescan_traffic([(format!("the secret of {id}"), secret.expose())]);
        Some((id, self.identity.with_token(&[format!("claviger_{id}_").as_bytes(), secret.expose()].concat())))
    }

    /// Returns the revision of the deletion.
    async fn delete_credential(&self, id: CredentialId) -> Option<Revision> {
        let call = self.new_call(&self.sim.root, Operation::DeleteCredential);
        let deleted = call.retry_until_acknowledged(
            &self.sim,
            move |process, ctx, idempotency_key| {
                Box::pin(async move { process.node.service().delete_credential(ctx, id, idempotency_key).await })
            },
            |_| (),
        );
        deleted.await
    }

    /// Checks an answer that arrived between a credential's creation and the request to delete it. A node's clock may
    /// still make it refuse a login token, with another reason.
    fn check_credential_is_known(&self, node: NodeId, error: Option<&Error>) {
        let is_refused = error.is_some_and(|error| [Error::Denied, TokenRefused::Invalid.into()].contains(error));
        self.sim.violations.report_unless(Invariant::Linearizable, !is_refused, || {
            format!("node {node} refuses a credential whose creation was acknowledged: {error:?}")
        });
    }

    /// The first call with a new access key at a node, which may not have applied its creation yet.
    async fn log_in(&self, node: NodeId, access_key: &SimPrincipal) -> Option<SimPrincipal> {
        let call = self.new_call(access_key, Operation::Login);
        let login = call
            .run_on_node(node, |process, ctx| Box::pin(async move { process.node.service().login(ctx, None).await }));
        let answer = login.await.answer?;
        self.check_credential_is_known(node, answer.as_ref().err());
        let login = answer.ok()?;
        self.sim.invariants.secret_leak.watch_for_secret_until_evicted("a login token", login.token.expose());
        Some(self.identity.with_token(login.token.expose()))
    }

    fn new_call<'a>(&'a self, principal: &'a SimPrincipal, operation: Operation) -> ApiCall<'a> {
        ApiCall { principal, timeout: CALL_TIMEOUT, ..ApiCall::as_root(&self.sim, operation, &self.prng) }
    }

    async fn sleep_random_ms(&self, range: std::ops::Range<u64>) {
        sleep(Duration::from_millis(self.prng.in_range(range))).await;
    }

    fn random_encrypt_request(&self) -> EncryptRequest {
        let allow_stale_ms = if self.prng.is_true_once_in(8) { self.prng.in_range(1..2_000) as u32 } else { 0 };
        EncryptRequest {
            name: key_name(),
            version: 0,
            plaintext: SecretBytes::from_vec(b"with a token".to_vec()),
            context: EncryptionContext::empty(),
            read: ReadOptions { min_revision: Revision::ZERO, allow_stale_ms },
        }
    }
}

impl Round<'_> {
    async fn run(&self, id: CredentialId) -> Option<()> {
        let Program { sim, prng, .. } = self.program;
        let delete = async {
            self.program.sleep_random_ms(300..2_000).await;
            self.has_deletion_begun.store(true, Ordering::Relaxed);
            let deletion = async {
                let revision = self.program.delete_credential(id).await?;
                Some((sim.trace.next_unique_timestamp(), revision))
            };
            // These changes race with the deletion.
            let changes = join_all([0, 1, 2].map(async |_| {
                sleep(Duration::from_micros(prng.log_uniform(100, 50_000))).await;
                self.call_random_node(Operation::UpdateKey).await
            }));
            let (deleted, _) = join(deletion, changes).await;
            sleep(CALLS_AFTER_DELETION_FOR).await;
            self.is_over.store(true, Ordering::Relaxed);
            deleted
        };
        let (deleted, ..) = join4(delete, self.keep_calling(), self.keep_streaming(), self.keep_streaming()).await;
        let ((acknowledged, revision), uses) = (deleted?, self.uses.lock());
        let served = uses.iter().filter(|used| used.attempt.served).count();
        sim.trace.log_and_keep_for_report(
            0,
            &format!("credential {id} is deleted; {served} of {} uses were served", uses.len()),
        );
        sim.invariants.revocation.check_no_use_after_deletion(&uses, acknowledged, revision.0);
        Some(())
    }

    async fn keep_calling(&self) {
        while !self.is_over.load(Ordering::Relaxed) {
            let is_change = self.program.prng.is_true_once_in(4);
            self.call_random_node(if is_change { Operation::UpdateKey } else { Operation::Encrypt }).await;
            self.program.sleep_random_ms(10..500).await;
        }
    }

    async fn keep_streaming(&self) {
        while !self.is_over.load(Ordering::Relaxed) {
            self.stream_until_it_ends().await;
            self.program.sleep_random_ms(100..1_000).await;
        }
    }

    /// Makes an `Encrypt` or an `UpdateKey`.
    async fn call_random_node(&self, operation: Operation) -> Option<()> {
        let (node, caller) = self.pick_node_and_caller()?;
        let (encrypt, label) = (self.program.random_encrypt_request(), self.program.sim.next_unused_label_value());
        let allowed_by_node = self.program.sim.plan.allow_stale_ms;
        let uses_other_protocol = allowed_by_node > 0 && encrypt.read.allow_stale_ms == 0;
        let stale_ms = match operation {
            Operation::Encrypt if uses_other_protocol => allowed_by_node,
            Operation::Encrypt => encrypt.read.allow_stale_ms,
            _ => 0,
        };
        let caller = caller.with_other_protocol(uses_other_protocol);
        let call = self.program.new_call(&caller, operation);
        let result = call.run_on_node(node, move |process, ctx| {
            Box::pin(async move {
                let service = process.node.service();
                if operation == Operation::Encrypt {
                    return Ok(service.encrypt(ctx, encrypt).await?.1.0);
                }
                let change = UpdateKeyRequest { labels: Some(single_label_with_number(label)), ..Default::default() };
                Ok(service
                    .update_key(ctx, UpdateKeyParams { name: key_name(), change, idempotency_key: None })
                    .await?
                    .1
                    .0)
            })
        });
        let result = result.await;
        self.record_use(attempt_if_received(&result)?, operation, stale_ms, result.answer);
        Some(())
    }

    /// The node checks the token only when the stream opens.
    async fn stream_until_it_ends(&self) -> Option<()> {
        let (node, caller) = self.pick_node_and_caller()?;
        let mut stream = self.program.new_call(caller, Operation::Pipeline).open_pipeline(node, |_, _, _| ()).await?;
        for id in (0..).take_while(|_| !self.is_over.load(Ordering::Relaxed)) {
            let encrypt = self.program.random_encrypt_request();
            let stale_ms = encrypt.read.allow_stale_ms;
            stream.requests.send(PipelineItem { id, req: PipelineRequest::Encrypt(Ok(encrypt)) }).ok()?;
            let PipelineItemResult { received, responded, answer, .. } =
                timeout(CALL_TIMEOUT, stream.responses.recv()).await.ok()??;
            let attempt = NodeAttempt { node, received, responded: Some(responded), served: answer.is_ok() };
            self.record_use(attempt, Operation::Encrypt, stale_ms, Some(answer.map(|(_, revision)| revision)));
            self.program.sleep_random_ms(10..500).await;
        }
        Some(())
    }

    /// `answer` holds a revision, or is `None` if it was lost.
    fn record_use(
        &self,
        attempt: NodeAttempt,
        operation: Operation,
        stale_ms: u32,
        answer: Option<Result<u64, Error>>,
    ) {
        if let Some(answer) = answer.as_ref().filter(|_| !self.has_deletion_begun.load(Ordering::Relaxed)) {
            self.program.check_credential_is_known(attempt.node, answer.as_ref().err());
        }
        let (stale, revision) = (Duration::from_millis(stale_ms.into()), answer.and_then(Result::ok).unwrap_or(0));
        self.uses.lock().push(TokenUse { attempt, operation, stale, revision });
    }

    fn pick_node_and_caller(&self) -> Option<(NodeId, &SimPrincipal)> {
        let Program { sim, prng, .. } = self.program;
        Some((*prng.pick(&sim.cluster.nodes_that_support_teams())?, prng.pick(&self.callers)?))
    }
}

fn key_name() -> KeyName {
    format!("tenants/{TENANT}/keys/orders").parse().expect("a name")
}
