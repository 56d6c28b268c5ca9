//! Opens a `Pipeline` stream, for a program's own use or as the shared stream of a client.

use crate::token_file::new_request_with_token_of;
use claviger_proto::v1::{self, crypto_client::CryptoClient};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, transport::Channel};

/// Maximum number of items that can wait in the queue for the connection to accept them.
const ITEMS_WAITING_MAX: usize = 64;

/// Both ends of a new stream.
pub(crate) struct PipelineHalves {
    pub(crate) frames: mpsc::Sender<v1::PipelineRequest>,
    pub(crate) answers: Streaming<v1::PipelineResponse>,
}

/// Opens a stream. The server gets no deadline, because the stream may stay open for long.
pub(crate) async fn open_pipeline(channel: Channel, request: Request<()>) -> Result<Response<PipelineHalves>, Status> {
    let (frames, waiting) = mpsc::channel(ITEMS_WAITING_MAX);
    let stream = new_request_with_token_of(&request, ReceiverStream::new(waiting));

    let answers = CryptoClient::new(channel).pipeline(stream).await?;
    Ok(answers.map(|answers| PipelineHalves { frames, answers }))
}
