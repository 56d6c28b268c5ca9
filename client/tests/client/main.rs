//! Tests the client library against fake nodes.

mod calls;
mod many;
mod streams;
