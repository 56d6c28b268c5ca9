//! Programs that were written for a release still work, and data that a release stored still opens.

mod client;
mod proto;
mod stored;
