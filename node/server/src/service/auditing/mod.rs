//! What the audit log says about each call.

pub(super) mod items;
pub(super) mod record;
pub(super) mod versions;
