//! gRPC headers that stand for fields which the messages of 0.3.0 cannot gain. Nodes before 0.6.0 ignore them.

/// `true` in an answer or an error of a node that uses keys without a leader.
pub const CUT_OFF: &str = "claviger-cut-off";
/// `true` in `CreateJoinTicket`: the new node never gets the root key.
pub const WITNESS: &str = "claviger-witness";
/// `true` in a call that retires or destroys a key version: do so even if a cut-off learner may still encrypt with it.
pub const LEAKED: &str = "claviger-leaked";
/// A node's number in `TransferLeader`: the voter that gets the lead.
pub const SUCCESSOR: &str = "claviger-successor";
/// Seconds since 1970 in `ImportKey`: when another server made the version.
pub const CREATED: &str = "claviger-created";
/// Seconds in `CreateCredential`: how long a login with the access key lasts.
pub const LOGIN_LIFETIME: &str = "claviger-login-lifetime";
