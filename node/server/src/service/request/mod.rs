//! What every request passes through: its context, its caller's limits, and the wait for fresh records.

pub(super) mod call_options;
pub(super) mod caller_limit;
pub(super) mod context;
pub(super) mod overlapping_rounds;
pub(super) mod priority;
pub(super) mod stale_reads;
