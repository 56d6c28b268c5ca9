//! claviger-client: typed calls to a Claviger cluster.
//!
//! A [`Client`] knows the addresses of the nodes, and proves the caller's identity with a certificate, or with a token
//! ([`Client::with_token`]). It finds a node that answers, gives every call a deadline, and repeats calls that can be
//! repeated. It also remembers the newest revision that it has seen, so that a caller never reads an older state, whichever node answers.
//!
//! ```no_run
//! # async fn story() -> Result<(), claviger_client::Error> {
//! use claviger_client::{Client, Config, Files};
//!
//! let files = Files { ca: "ca.crt".into(), cert: "me.crt".into(), key: "me.key".into() };
//! let client = Client::new(&Config::new("127.0.0.1:7001,127.0.0.1:7002".parse()?, files))?;
//! let sealed = client.encrypt("tenants/default/keys/invoices", b"in confidence".to_vec(), &[]).await?;
//! let opened = client.decrypt("tenants/default/keys/invoices", sealed.ciphertext, &[]).await?;
//! assert_eq!(&opened.plaintext[..], b"in confidence");
//! # Ok(()) }
//! ```
//!
//! Send many messages in batches ([`Client::encrypt_batch`] and similar), or on one stream ([`Client::pipeline`]). Many
//! single calls at once need no special code: while eight or more calls that use keys are in flight in a client and its
//! clones, further ones share a stream. Calls that the stream does not answer are sent again one by one.
//!
//! [`Client::encrypt_stream`] and [`Client::decrypt_stream`] process files and pipes of any size in constant memory.
//!
//! Build a request with [`message!`]: request messages that are newer than 0.3.0 are `#[non_exhaustive]`.
//!
//! This crate contains no rules about keys (see `claviger-core`), and nothing that a server decides.

#![warn(missing_docs)]

mod addresses;
mod approvals;
mod attempt;
mod audit;
mod audit_matches;
mod batch;
mod call;
mod channel;
mod chunks;
mod cluster;
mod config;
mod confirmation;
mod credentials;
mod crypto;
mod error;
mod error_cause;
mod error_details;
mod fan_out;
mod health;
mod hedging;
mod hsm_wait;
mod keys;
mod objects;
mod own_certificate;
mod pipeline;
mod pipeline_halves;
mod random;
mod reconnect;
mod renewal;
mod retry_state;
mod revision_floor;
mod roles;
mod seal;
mod security_keys;
mod shared_stream;
mod signatures;
mod snapshot;
mod socket;
mod stream;
mod stream_outcome;
mod tls;
mod tls_alert;
mod token_file;
mod unary;

pub use audit::{AuditFeed, AuditTail};
pub use audit_matches::AuditMatches;
pub use batch::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX, Each};
pub use call::{Client, Unconfirmed};
pub use chunks::STREAM_HEADER_BYTES;
pub use claviger_proto::{message, v1};
pub use config::{Config, ConfigError, Endpoint, Endpoints, Files, TokenConfig};
pub use credentials::{LoginToken, NewCredential, SecretText};
pub use crypto::{CIPHERTEXT_EXTRA_BYTES, PLAINTEXT_BYTES_MAX};
pub use error::{ConnectFailed, Error, Tried, Why};
pub use error_cause::Detail;
pub use pipeline::{Pipeline, PipelineAnswer, PipelineAnswers, PipelineAsks, PipelineDone};
pub use signatures::jws_signature;
pub use snapshot::SnapshotPieces;
pub use stream_outcome::{StreamDone, StreamError};
pub use tls::{NodeIdentity, Refusal};
