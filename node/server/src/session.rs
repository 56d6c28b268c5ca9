//! The entry point for protocols other than our own gRPC. They only translate; the service authorizes, acts and audits
//! as for every caller.

use crate::api::ClientConnection;
use crate::service::{RequestContext, Service};
use claviger_core::error::Error;
use claviger_core::policy::{Caller, NodeSealState, Operation};
use claviger_core::time::UnixMs;
use std::sync::Arc;

/// Makes one call for a [`Session`], and writes its audit record before it yields the answer.
///
/// `call!(session, Encrypt, |service, ctx| service.encrypt(ctx, request).await)`
#[macro_export]
macro_rules! call {
    ($session:expr, $operation:ident, |$service:ident, $ctx:ident| $work:expr) => {{
        let ($service, begun) = $session.begin_request(::claviger_core::policy::Operation::$operation);
        let answer = async {
            let $ctx = begun.authenticated()?;
            $work
        };
        let answer = answer.await;
        begun.finish(answer).await
    }};
}

/// The service, and the client of one connection.
#[derive(Clone)]
pub struct Session {
    pub service: Arc<Service>,
    pub connection: ClientConnection,
}

impl Session {
    /// For [`call!`].
    pub fn begin_request(&self, operation: Operation) -> (&Service, RequestContext) {
        (&self.service, self.service.begin_request(self.connection.caller(), operation))
    }

    pub fn caller(&self) -> Result<Caller, ServiceError> {
        Ok(self.connection.caller()?)
    }

    pub fn current_seal_state(&self) -> NodeSealState {
        self.service.current_seal_state()
    }

    /// This node's own clock.
    pub fn now(&self) -> UnixMs {
        self.service.env.clock.now()
    }
}

/// The error of a call, and a better message for it if the call has one.
#[derive(Debug)]
pub struct ServiceError {
    pub error: Error,
    pub(crate) detailed_message: Option<String>,
}

impl ServiceError {
    /// The message for the caller. It names the key, and repeats nothing else that the caller sent.
    pub fn message(&self) -> String {
        self.detailed_message.clone().unwrap_or_else(|| self.error.to_string())
    }
}

impl<E: Into<Error>> From<E> for ServiceError {
    fn from(error: E) -> Self {
        ServiceError { error: error.into(), detailed_message: None }
    }
}
