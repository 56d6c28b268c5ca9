//! The state of the cluster as a file.

use crate::call::Client;
use crate::error::{AttemptFailure, Error};
use crate::token_file::remove_deadline;
use bytes::Bytes;
use claviger_proto::rpc::{self, Rpc};
use claviger_proto::v1::{self, cluster_client::ClusterClient};
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Code, Response, Status, Streaming, transport::Channel};

/// How long to wait for the other nodes after the first answer.
const OTHER_NODES_WAIT: Duration = Duration::from_secs(2);

/// The pieces of a snapshot as they arrive. Dropping it ends the call.
pub struct SnapshotPieces(Streaming<v1::SaveSnapshotResponse>);

impl SnapshotPieces {
    /// Returns the next bytes of the file, or `None` at the end of the stream. Verify the file to find out whether it is complete. A
    /// broken stream is not resumed, because another node would send a different file.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let message = self.0.message().await.map_err(|status| AttemptFailure::from_status(&status).into_error())?;
        Ok(message.map(|piece| piece.data))
    }
}

impl Client {
    /// Saves the whole state as the answering node has it. The state is as fresh as any other answer. The file contains ciphertext, and
    /// proof that the file is genuine.
    ///
    /// The deadline applies only to opening the stream, which can then take any time.
    pub async fn save_snapshot(&self) -> Result<SnapshotPieces, Error> {
        let send = |channel: Channel, request: tonic::Request<v1::SaveSnapshotRequest>| async move {
            Ok(ClusterClient::new(channel).save_snapshot(remove_deadline(request)).await?.map(SnapshotPieces))
        };
        self.call_with_failover(rpc::SaveSnapshot::RETRY, v1::SaveSnapshotRequest {}, send).await
    }

    /// Tells the cluster that you have stored a snapshot, read it back and checked it. Only then does `claviger report` count the
    /// snapshot as saved. `lineage` is the one in the snapshot's header.
    ///
    /// Returns false if the cluster cannot record that yet, because it is below feature level 8.
    pub async fn confirm_snapshot(&self, lineage: &[u8; 32]) -> Result<bool, Error> {
        let mut request = v1::ConfirmSnapshotRequest::default();
        request.lineage = Bytes::copy_from_slice(lineage);

        match self.call(rpc::ConfirmSnapshot, request).await {
            Ok(_) => Ok(true),
            Err(Error::Refused { code: Code::Unimplemented | Code::FailedPrecondition, .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Like [`Client::confirm_snapshot`], but also tells the cluster which state the snapshot holds. The key versions in that state then
    /// count as backed up.
    ///
    /// Returns false below feature level 8. The cluster records `point` from level 9 on, and only while a node is open.
    /// [`Client::backup_status`] shows whether `point` was recorded.
    pub async fn confirm_backup(&self, lineage: &[u8; 32], point: v1::BackupPoint) -> Result<bool, Error> {
        self.confirm_backup_with_problem(lineage, point, v1::BackupProblem::Unspecified).await
    }

    /// Like [`Client::confirm_backup`], but also reports a problem with the backup destination, which `claviger doctor` then shows. Nodes
    /// before 0.6.0 refuse a request that reports a problem.
    pub async fn confirm_backup_with_problem(
        &self,
        lineage: &[u8; 32],
        point: v1::BackupPoint,
        problem: v1::BackupProblem,
    ) -> Result<bool, Error> {
        if self.backup_status().await?.is_none() {
            return self.confirm_snapshot(lineage).await;
        }

        let mut request = v1::ConfirmSnapshotRequest::default();
        request.lineage = Bytes::copy_from_slice(lineage);
        request.point = Some(point);
        request.set_problem(problem);

        if !self.call(rpc::ConfirmSnapshot, request.clone()).await?.recorded {
            // The node that answered is sealed, but another node may be open.
            self.ask_each(OTHER_NODES_WAIT, |node| {
                let request = request.clone();
                async move { node.call(rpc::ConfirmSnapshot, request).await }
            })
            .await;
        }

        Ok(true)
    }

    /// Returns the newest confirmed backup, the state that an up-to-date backup must hold, and the cluster's key policy. Returns None
    /// below feature level 9.
    pub async fn backup_status(&self) -> Result<Option<v1::GetBackupStatusResponse>, Error> {
        match self.call_if_implemented(rpc::GetBackupStatus, Default::default()).await {
            Err(Error::Refused { code: Code::FailedPrecondition, .. }) => Ok(None),
            answer => answer,
        }
    }
}

/// Maximum number of pieces that are queued until the connection accepts them.
const PIECES_WAITING_MAX: usize = 4;
/// The time limit for sending a whole snapshot to a node.
const RESTORE_WAIT: Duration = Duration::from_secs(3_600);

impl Client {
    /// Sends a snapshot to a node that belongs to no cluster. Sent only *once*, without retries. Choose the node with [`Client::each`].
    /// If a piece cannot be read, the call ends, and the node discards the pieces that it has received.
    pub async fn restore_snapshot(
        &self,
        pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    ) -> Result<v1::RestoreSnapshotResponse, Error> {
        let pieces = Arc::new(Mutex::new(Some(pieces)));
        let send = |channel: Channel, _: tonic::Request<()>| {
            let pieces = pieces.lock().ok().and_then(|mut pieces| pieces.take());
            async move {
                let pieces =
                    pieces.ok_or_else(|| Status::aborted("the snapshot was already sent and cannot be sent again"))?;
                upload_snapshot(channel, pieces).await
            }
        };

        self.call_with_deadline(RESTORE_WAIT, rpc::RestoreSnapshot::RETRY, (), send).await
    }
}

/// Sends all pieces, and waits for the answer. If a piece cannot be read, the call is cancelled instead of closed, so
/// that the node does not mistake a partial snapshot for a complete one.
async fn upload_snapshot(
    channel: Channel,
    pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> Result<Response<v1::RestoreSnapshotResponse>, Status> {
    let (frames, waiting) = mpsc::channel(PIECES_WAITING_MAX);
    let mut client = ClusterClient::new(channel);
    let mut answer = Box::pin(client.restore_snapshot(ReceiverStream::new(waiting)));
    let mut sending = pin!(send_pieces(pieces, frames));

    tokio::select! {
        biased;
        answer = &mut answer => answer,
        sent = &mut sending => match sent {
            Err(error) => {
                // Cancels the call first: dropping the sending half would end the stream as if it were complete.
                drop(answer);
                Err(Status::data_loss(error.cause.to_string()))
            }
            Ok(()) => answer.await,
        },
    }
}

/// An error from reading the snapshot. It holds the sending half, because dropping that half would end the stream as if the snapshot were
/// complete.
struct SnapshotReadError {
    cause: io::Error,
    _frames: mpsc::Sender<v1::RestoreSnapshotRequest>,
}

/// Sends the pieces in order, and stops at the first piece that cannot be read.
async fn send_pieces(
    pieces: impl Stream<Item = io::Result<Bytes>>,
    frames: mpsc::Sender<v1::RestoreSnapshotRequest>,
) -> Result<(), SnapshotReadError> {
    let mut pieces = pin!(pieces);
    while let Some(piece) = pieces.next().await {
        let data = match piece {
            Ok(data) => data,
            Err(cause) => return Err(SnapshotReadError { cause, _frames: frames }),
        };
        if frames.send(v1::RestoreSnapshotRequest { data }).await.is_err() {
            // The node accepts no more pieces. Its answer says why.
            return Ok(());
        }
    }
    Ok(())
}
