//! Confirms dangerous calls with a security key, when the cluster asks for that.

use crate::call::{Client, ConfirmationSigner, Unconfirmed};
use crate::error::Error;
use aws_lc_rs::digest::{SHA256, digest};
use claviger_proto::rpc::{self, Rpc};
use claviger_proto::v1;
use prost::Message;
use std::time::SystemTime;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

/// The reason with which a node asks for a confirmation.
const UNCONFIRMED: &str = "unconfirmed";

impl Client {
    /// Makes a call, and repeats it with a signature if the node asks for one. The client does not trust the node to name the RPC in the
    /// signed statement. The request alone does not identify the RPC: `DisableKey` and `EnableKey` requests have the same bytes.
    pub(crate) async fn call_confirming_if_asked<R: Rpc>(&self, request: R::Request) -> Result<R::Response, Error> {
        let repetition = self.confirmation_signer().map(|signer| (signer, request.clone()));
        match (self.call_unchanged::<R>(self.deadline(), R::RETRY, request).await, repetition) {
            (Err(Error::Refused { reason, .. }), Some((signer, request))) if reason == UNCONFIRMED => {
                Box::pin(self.call_with_confirmation::<R>(signer, request)).await
            }
            (answer, _) => answer,
        }
    }

    async fn call_with_confirmation<R: Rpc>(
        &self,
        signer: ConfirmationSigner,
        request: R::Request,
    ) -> Result<R::Response, Error> {
        let rpc = R::PATH.trim_start_matches('/').to_owned();
        let (time_ms, signature) = self.sign_confirmation_statement(signer, rpc, request.encode_to_vec()).await?;

        let signed = |channel, mut request: Request<R::Request>| {
            request.metadata_mut().insert("claviger-signature-time", time_ms.into());
            request.metadata_mut().insert_bin("claviger-signature-bin", MetadataValue::from_bytes(&signature));
            self.send_unary::<R>(channel, request)
        };
        self.call_with_failover(R::RETRY, request, signed).await
    }

    /// Returns the seal status from an open node. Other nodes are skipped, because a node with an empty disk does not know the cluster's
    /// lineage.
    async fn seal_status_of_open_node(&self) -> Result<v1::GetSealStatusResponse, Error> {
        let send = |channel, request| async move {
            let status = self.send_unary::<rpc::GetSealStatus>(channel, request).await?;

            if status.get_ref().state() == v1::SealState::Open {
                Ok(status)
            } else {
                Err(Status::unavailable("the node is not open"))
            }
        };
        self.call_with_failover(rpc::GetSealStatus::RETRY, v1::GetSealStatusRequest {}, send).await
    }

    /// Returns the time in the statement, in milliseconds since 1970, and the signature.
    async fn sign_confirmation_statement(
        &self,
        signer: ConfirmationSigner,
        rpc: String,
        request: Vec<u8>,
    ) -> Result<(u64, Vec<u8>), Error> {
        let status = self.seal_status_of_open_node().await?;
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let time_ms = u64::try_from(since.as_millis()).unwrap_or_default();
        let statement = format!(
            "claviger/v1/confirmation\nlineage {}\ngeneration {}\ncaller {}\ncall {rpc}\nrequest {}\ntime {time_ms}\n",
            hex::encode(&status.lineage),
            status.generation,
            self.identity(),
            hex::encode(digest(&SHA256, &request).as_ref()),
        );

        let signed = tokio::task::spawn_blocking(move || signer(&Unconfirmed { rpc, request, statement })).await;
        let refused = |message| Error::Refused { code: Code::FailedPrecondition, reason: UNCONFIRMED.into(), message };

        let signature = signed.map_err(|ended| refused(ended.to_string()))?.map_err(refused)?;
        Ok((time_ms, signature))
    }
}
