//! Many messages on one stream: `claviger.v1.Crypto/Pipeline`.

use crate::call::Client;
use crate::crypto::to_context_pairs;
use crate::error::{AttemptFailure, Error, Why, unreadable_response_error};
use crate::pipeline_halves::{PipelineHalves, open_pipeline};
use bytes::Bytes;
use claviger_proto::rpc::{self, Rpc};
use claviger_proto::v1::{self, pipeline_request::Ask, pipeline_response::Outcome};
use tokio::sync::mpsc;
use tonic::Streaming;

/// An open stream to one node. Use both halves at the same time: if you do not read the answers, sending stops after a
/// while.
pub struct Pipeline {
    /// Sends items. Dropping it closes the sending side; items that were sent are still answered.
    pub asks: PipelineAsks,
    /// Receives the answers. Dropping it ends the stream.
    pub answers: PipelineAnswers,
}

/// The sending half. You choose an id for each item, and its answer has the same id.
pub struct PipelineAsks {
    client: Client,
    frames: mpsc::Sender<v1::PipelineRequest>,
}

/// The receiving half. Answers arrive in any order.
pub struct PipelineAnswers {
    client: Client,
    answers: Streaming<v1::PipelineResponse>,
}

/// The answer to one item.
#[derive(Debug)]
pub struct PipelineAnswer {
    /// The id of the item.
    pub id: u64,
    /// The result. An error concerns only this item.
    pub outcome: Result<PipelineDone, Error>,
}

/// The result of an item.
#[derive(Debug)]
pub enum PipelineDone {
    /// The item was encrypted.
    Encrypted(v1::EncryptResponse),
    /// The item was decrypted.
    Decrypted(v1::DecryptResponse),
    /// The item was re-encrypted.
    ReEncrypted(v1::ReEncryptResponse),
}

impl Client {
    /// Opens a stream to a node that answers. The deadline applies only to opening it. A broken stream is not resumed, but you can
    /// resend the unanswered items on a new stream.
    pub async fn pipeline(&self) -> Result<Pipeline, Error> {
        let PipelineHalves { frames, answers } =
            self.call_with_failover(rpc::Pipeline::RETRY, (), open_pipeline).await?;
        let asks = PipelineAsks { client: self.clone(), frames };
        Ok(Pipeline { asks, answers: PipelineAnswers { client: self.clone(), answers } })
    }
}

impl PipelineAsks {
    /// Like [`Client::encrypt`], but returns as soon as the item is queued behind the earlier items.
    pub async fn encrypt(
        &self,
        id: u64,
        name: &str,
        plaintext: impl Into<Bytes>,
        context: &[(String, String)],
    ) -> Result<(), Error> {
        let plaintext = plaintext.into();
        let context = to_context_pairs(context);
        let read = self.client.read_options_with_seen_revision(None);

        self.send(id, Ask::Encrypt(v1::EncryptRequest { name: name.into(), plaintext, context, read })).await
    }

    /// Like [`Client::decrypt`], but returns as soon as the item is queued.
    pub async fn decrypt(
        &self,
        id: u64,
        name: &str,
        ciphertext: impl Into<Bytes>,
        context: &[(String, String)],
    ) -> Result<(), Error> {
        let ciphertext = ciphertext.into();
        let context = to_context_pairs(context);
        let read = self.client.read_options_with_seen_revision(None);

        let request = v1::DecryptRequest { name: name.into(), ciphertext, context, read, version: 0 };
        self.send(id, Ask::Decrypt(request)).await
    }

    /// Like [`Client::re_encrypt_with`], but returns as soon as the item is queued.
    pub async fn re_encrypt(&self, id: u64, mut request: v1::ReEncryptRequest) -> Result<(), Error> {
        request.read = self.client.read_options_with_seen_revision(request.read);
        self.send(id, Ask::ReEncrypt(request)).await
    }

    async fn send(&self, id: u64, request: Ask) -> Result<(), Error> {
        let sent = self.frames.send(v1::PipelineRequest { id, ask: Some(request) }).await;
        let ended = || "the stream has ended; read its answers to find the cause".to_owned();
        sent.map_err(|_| Error::Unavailable { why: Why::Unreachable, message: ended(), tried: Vec::new() })
    }
}

impl PipelineAnswers {
    /// Returns the next answer. Returns `None` once the sending half is dropped and all items are answered. An error ends the stream.
    pub async fn next(&mut self) -> Result<Option<PipelineAnswer>, Error> {
        let answer =
            self.answers.message().await.map_err(|status| AttemptFailure::from_status(&status).into_error())?;
        match &answer {
            Some(v1::PipelineResponse { cut_off: true, outcome: Some(Outcome::Error(error)), .. })
                if error.reason == "behind" =>
            {
                self.client.floor().record_refusal_by_cut_off_node();
            }
            Some(v1::PipelineResponse { cut_off: true, .. }) => self.client.look_for_current_node(),
            _ => {}
        }

        Ok(answer.map(|answer| PipelineAnswer {
            id: answer.id,
            outcome: self.decode_outcome_and_record_revision(answer.outcome),
        }))
    }

    fn decode_outcome_and_record_revision(&self, outcome: Option<Outcome>) -> Result<PipelineDone, Error> {
        let (revision, done) = match outcome.ok_or_else(unreadable_response_error)? {
            Outcome::Encrypt(one) => (one.revision, PipelineDone::Encrypted(one)),
            Outcome::Decrypt(one) => (one.revision, PipelineDone::Decrypted(one)),
            Outcome::ReEncrypt(one) => (one.revision, PipelineDone::ReEncrypted(one)),
            Outcome::Error(error) => return Err(Error::from_item_error(&error)),
        };

        self.client.observe_revision(revision);
        Ok(done)
    }
}
