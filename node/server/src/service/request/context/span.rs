//! Names the request in the log lines that it causes.

use super::RequestContext;
use crate::service::may_read_stale;
use claviger_core::policy::Operation;
use tracing::instrument::{Instrument, Instrumented};
use tracing::{Level, Span, field};

impl RequestContext {
    /// Runs `work` in this request's tracing span. Calls that use a key log almost nothing, and a span would slow down each of them. So
    /// those calls get a span only at the log level `debug`, or around a step that does log.
    pub fn in_span<F: Future>(&self, work: F) -> Instrumented<F> {
        let uses_key = may_read_stale(self.operation) || self.operation == Operation::ReEncrypt;
        work.instrument(if uses_key && !tracing::enabled!(Level::DEBUG) { Span::none() } else { self.span() })
    }

    /// The span has the highest level, so that no log level hides it. It names no key, because key names are encrypted everywhere else.
    pub(crate) fn span(&self) -> Span {
        tracing::error_span!(
            "request",
            operation = ?self.operation,
            caller = self.origin.caller.as_ref().ok().map(|caller| field::display(caller.id())),
            id = self.origin.request_id.as_ref().map(|id| id.as_str()),
        )
    }
}
