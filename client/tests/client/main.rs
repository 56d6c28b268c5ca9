//! Tests the client library against fake nodes.

mod calls;
mod hedging;
mod many;
mod streams;
