//! Who may do what: authentication, credentials, roles, grants, tenants and approvals.

pub(super) mod approvals;
pub(super) mod authentication;
pub(super) mod credentials;
mod denial;
pub(super) mod grants;
pub(super) mod roles;
mod security_keys;
pub(super) mod tenants;
