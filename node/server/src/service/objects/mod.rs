//! Managed objects: raw keys and secrets, as KMIP clients store and fetch them.

pub(super) mod lifecycle;
mod linked;
mod rsa;
