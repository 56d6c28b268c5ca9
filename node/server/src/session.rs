//! The entry point for protocols other than our own gRPC API. Those protocols only translate requests. The service authorizes, executes
//! and audits them as it does for every other caller.

use crate::authenticator::{FailedAuthentication, PresentedCredential};
use crate::call_origin::CallOrigin;
use crate::connection::ClientConnection;
use crate::service::{ReadOptions, RequestContext, Service, may_read_stale, soften_refusal};
use crate::service_error::ServiceError;
use claviger_core::audit::OutcomeCode;
use claviger_core::credential::Credential;
use claviger_core::error::{Error, TokenRefused, Unauthenticated};
use claviger_core::name::{AliasName, KeyName, Segment};
use claviger_core::policy::{Caller, NodeSealState, Operation};
use claviger_core::time::UnixMs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// Makes one call for a [`Session`], and writes its audit record before it yields the answer.
///
/// `call!(session, Encrypt, |service, ctx| service.encrypt(ctx, request).await)`
#[macro_export]
macro_rules! call {
    ($session:expr, $operation:ident, |$service:ident, $ctx:ident| $work:expr) => {{
        let session: &$crate::Session = $session;
        let ($service, begun) = session.begin_request(::claviger_core::policy::Operation::$operation);
        let answer = async {
            let $ctx = begun.authenticated()?;
            $work
        };
        let answer = begun.in_span(answer).await;
        session.finish_request(begun, answer).await
    }};
}

/// The service, and the client of one connection or of one request.
pub struct Session {
    pub service: Arc<Service>,
    pub connection: ClientConnection,
    origin: Arc<CallOrigin>,
    /// True once a call of this session has failed. The service has already written the audit record of that call.
    has_failed_call: AtomicBool,
    /// The credential of this request's token, if the token was refused although its secret or signature is valid.
    refused_token: OnceLock<(Arc<Credential>, TokenRefused)>,
    denied_key: OnceLock<KeyName>,
}

impl Session {
    pub fn new(service: Arc<Service>, connection: ClientConnection) -> Session {
        Session::with_request_id(service, connection, None)
    }

    fn with_request_id(service: Arc<Service>, connection: ClientConnection, request_id: Option<&[u8]>) -> Session {
        let origin = connection.origin_of_request(request_id);
        Session {
            service,
            origin,
            connection,
            has_failed_call: false.into(),
            refused_token: OnceLock::new(),
            denied_key: OnceLock::new(),
        }
    }

    /// Creates a session for one request of this client. `request_id` is the value of the request's `x-request-id` header.
    pub fn for_request(&self, request_id: Option<&[u8]>) -> Session {
        Session::with_request_id(self.service.clone(), self.connection.clone(), request_id)
    }

    /// Like [`Service::authenticate`], but uses the connection of this session, which serves one request. If the token is refused, the
    /// session remembers the token's credential for the audit record.
    pub async fn authenticate(&self, presented: PresentedCredential<'_>) -> Result<ClientConnection, Error> {
        self.service.check_token(&self.connection, presented).await.map_err(|failed| {
            let FailedAuthentication { error, credential } = failed;
            if let Error::Unauthenticated(Unauthenticated::Token(reason)) = &error
                && let Some(credential) = credential
            {
                self.refused_token.get_or_init(|| (credential, *reason));
            }
            error
        })
    }

    /// Begins a request. Only [`call!`] should use this.
    pub fn begin_request(&self, operation: Operation) -> (&Service, RequestContext) {
        (&self.service, self.service.begin_request(self.origin.clone(), operation).for_other_protocol())
    }

    /// Finishes a request. Only [`call!`] should use this.
    pub async fn finish_request<T>(&self, ctx: RequestContext, answer: Result<T, Error>) -> Result<T, ServiceError> {
        ctx.finish(answer).await.inspect_err(|_| self.has_failed_call.store(true, Ordering::Relaxed))
    }

    /// Writes an audit record for a request that the protocol itself refuses, because the caller is unknown or the request cannot be
    /// translated. Does nothing if a call of this session has already failed, because that call has its own record. But if
    /// `set_denied_key` was called, the record is always written.
    pub async fn audit_refusal_unless_recorded(&self, operation: Option<Operation>, outcome: OutcomeCode) {
        let key = self.denied_key.get();
        if key.is_some() || !self.has_failed_call.load(Ordering::Relaxed) {
            // Boxed, so that the futures of all other requests stay small.
            let token = self.refused_token.get().map(|(credential, reason)| (&**credential, *reason));
            Box::pin(self.service.audit_refused_request(self.origin.clone(), token, key, operation, outcome)).await;
        }
    }

    pub fn caller(&self) -> Result<Caller, ServiceError> {
        Ok(self.service.refuse_workload_below_teams_level(self.origin.clone()).caller.clone()?)
    }

    /// Calls [`Service::resolve_alias`] for this session's caller.
    pub async fn resolve_alias(&self, name: &AliasName) -> Result<(KeyName, ReadOptions), Error> {
        let caller = self.origin.caller.as_ref().map_err(Clone::clone)?;
        let resolved = self.service.resolve_alias(caller, name, |key| self.set_denied_key(key)).await;
        resolved.map_err(|error| if self.is_cut_off() { soften_refusal(error) } else { error })
    }

    /// Returns true while the node uses keys without a leader. During that time, a protocol must not give a final "not found" answer.
    pub fn is_cut_off(&self) -> bool {
        self.service.cut_off_time_left().is_some()
    }

    /// Fails on a cut-off node. A protocol may conclude from a successful read that something does not exist. It must call this function
    /// before it reports that to its client.
    pub fn check_absence_is_final(&self) -> Result<(), Error> {
        if self.is_cut_off() { Err(claviger_core::error::UnavailableReason::CutOff.into()) } else { Ok(()) }
    }

    /// Resolves an alias without a read index, if the node allows stale reads for `operation`. If the request is then refused, the
    /// protocol must check with [`Session::resolve_alias`] that the alias still refers to the same key.
    pub fn resolve_alias_from_stale_view(&self, name: &AliasName, operation: Operation) -> Option<KeyName> {
        let caller = self.origin.caller.as_ref().ok().filter(|_| may_read_stale(operation))?;
        self.service.resolve_alias_from_stale_view(caller, name)
    }

    /// Sets the key that [`Session::audit_refusal_unless_recorded`] records, for a request that is denied before its call to the service.
    pub fn set_denied_key(&self, key: KeyName) {
        self.denied_key.get_or_init(|| key);
    }

    /// The tenants in which the caller has any right, by this node's own records. This authorizes nothing.
    pub fn tenants_in_grants(&self) -> Result<Vec<Segment>, ServiceError> {
        let view = self.service.ledger.view();
        let opened = self.service.seal.unsealed_keys()?;
        Ok(self.service.authorizer.rights_of(&self.caller()?, &view, Some(&opened))?.tenants_in_grants())
    }

    /// Returns the HTTP status of a health check, using Vault's status codes. `query` can add checks for the keys in the HSM and for
    /// current data. Any value except `false` or `0` enables such a check, so that a typo cannot select the weaker check.
    pub fn http_health_status(&self, query: &str) -> u16 {
        let asks_for = |wanted: &str| {
            let mut values = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
            values.any(|(name, value)| name == wanted && !matches!(value, "false" | "0"))
        };

        let mut health = if asks_for("hsm") { self.service.check_hsm_health() } else { self.service.check_health() };
        if asks_for("current") {
            health = health.and(self.service.check_health_with_current_data());
        }

        match health {
            Ok(()) => 200,
            Err(_) if self.current_seal_state() == NodeSealState::Uninitialized => 501,
            Err(_) => 503,
        }
    }

    /// Returns true if the node will stop within seconds.
    pub fn is_node_draining(&self) -> bool {
        self.service.is_draining()
    }

    pub fn current_seal_state(&self) -> NodeSealState {
        self.service.current_seal_state()
    }

    /// This node's own clock.
    pub fn now(&self) -> UnixMs {
        self.service.env.clock.now()
    }
}
