//! Tests the client library against fake nodes.

mod balancer;
mod batches_and_pipelines;
mod calls;
mod error_details;
mod hedging;
mod pods;
mod streams;
