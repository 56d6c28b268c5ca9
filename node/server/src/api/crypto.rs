//! Encryption and decryption: `claviger.v1.Crypto`.

use super::{GrpcApi, Reply, convert, status, stream};
use crate::service::Chunks;
use claviger_core::policy::Operation;
use claviger_proto::v1::{self, crypto_server::Crypto};
use futures_util::StreamExt;
use std::pin::Pin;
use tonic::{Request, Status, Streaming, async_trait};

type Stream<T> = Pin<Box<dyn futures_util::Stream<Item = Result<T, Status>> + Send>>;

#[async_trait]
impl Crypto for GrpcApi {
    type PipelineStream = Stream<v1::PipelineResponse>;
    type EncryptStreamStream = Stream<v1::EncryptStreamResponse>;
    type DecryptStreamStream = Stream<v1::DecryptStreamResponse>;

    async fn encrypt(&self, request: Request<v1::EncryptRequest>) -> Reply<v1::EncryptResponse> {
        let (ctx, req) = self.admit(request, Operation::Encrypt);
        let answer =
            async { self.service.encrypt(ctx.known()?, convert::encrypt(req)?).await.map(convert::encrypt_done) }.await;
        self.close(ctx, answer).await
    }

    async fn decrypt(&self, request: Request<v1::DecryptRequest>) -> Reply<v1::DecryptResponse> {
        let (ctx, req) = self.admit(request, Operation::Decrypt);
        let answer =
            async { self.service.decrypt(ctx.known()?, convert::decrypt(req)?).await.map(convert::decrypt_done) }.await;
        self.close(ctx, answer).await
    }

    async fn re_encrypt(&self, request: Request<v1::ReEncryptRequest>) -> Reply<v1::ReEncryptResponse> {
        let (ctx, req) = self.admit(request, Operation::ReEncrypt);
        let answer = async {
            self.service.re_encrypt(ctx.known()?, convert::re_encrypt(req)?).await.map(convert::re_encrypt_done)
        }
        .await;
        self.close(ctx, answer).await
    }

    async fn batch_encrypt(&self, request: Request<v1::BatchEncryptRequest>) -> Reply<v1::BatchEncryptResponse> {
        let (ctx, req) = self.admit(request, Operation::BatchEncrypt);
        let answer = async {
            self.service
                .batch_encrypt(ctx.known()?, convert::batch_encrypt(req)?)
                .await
                .map(convert::batch_encrypt_done)
        }
        .await;
        self.close(ctx, answer).await
    }

    async fn batch_decrypt(&self, request: Request<v1::BatchDecryptRequest>) -> Reply<v1::BatchDecryptResponse> {
        let (ctx, req) = self.admit(request, Operation::BatchDecrypt);
        let answer = async {
            self.service
                .batch_decrypt(ctx.known()?, convert::batch_decrypt(req)?)
                .await
                .map(convert::batch_decrypt_done)
        }
        .await;
        self.close(ctx, answer).await
    }

    async fn batch_re_encrypt(&self, request: Request<v1::BatchReEncryptRequest>) -> Reply<v1::BatchReEncryptResponse> {
        let (ctx, req) = self.admit(request, Operation::BatchReEncrypt);
        let answer = async {
            self.service
                .batch_re_encrypt(ctx.known()?, convert::batch_re_encrypt(req)?)
                .await
                .map(convert::batch_re_encrypt_done)
        }
        .await;
        self.close(ctx, answer).await
    }

    async fn pipeline(&self, request: Request<Streaming<v1::PipelineRequest>>) -> Reply<Self::PipelineStream> {
        let (ctx, frames) = self.admit_stream(request, Operation::Pipeline);
        let answer = async { self.service.open_pipeline(ctx.known()?, ()).await }.await;
        let answers = |pipeline| -> Self::PipelineStream {
            let answers = self.service.pipeline(pipeline, stream::items(frames));
            Box::pin(answers.map(|answer| answer.map(convert::pipeline_answer).map_err(status::of)))
        };
        self.close(ctx, answer.map(answers)).await
    }

    async fn encrypt_stream(
        &self,
        request: Request<Streaming<v1::EncryptStreamRequest>>,
    ) -> Reply<Self::EncryptStreamStream> {
        let (ctx, frames) = self.admit_stream(request, Operation::EncryptStream);
        let answer = async { self.service.open_chunks(ctx.known()?, stream::sealing(frames)).await }.await;
        let answers = |chunks: Chunks<_, _>| -> Self::EncryptStreamStream {
            let started = convert::sealing_started(chunks.header(), chunks.revision());
            Box::pin(stream::answers(started, chunks.answers(), convert::sealed_chunk))
        };
        self.close(ctx, answer.map(answers)).await
    }

    async fn decrypt_stream(
        &self,
        request: Request<Streaming<v1::DecryptStreamRequest>>,
    ) -> Reply<Self::DecryptStreamStream> {
        let (ctx, frames) = self.admit_stream(request, Operation::DecryptStream);
        let answer = async { self.service.open_chunks(ctx.known()?, stream::opening(frames)).await }.await;
        let answers = |chunks: Chunks<_, _>| -> Self::DecryptStreamStream {
            let started = convert::opening_started(chunks.header(), chunks.revision());
            Box::pin(stream::answers(started, chunks.answers(), convert::opened_chunk))
        };
        self.close(ctx, answer.map(answers)).await
    }

    async fn generate_data_key(
        &self,
        request: Request<v1::GenerateDataKeyRequest>,
    ) -> Reply<v1::GenerateDataKeyResponse> {
        let (ctx, req) = self.admit(request, Operation::GenerateDataKey);
        let answer = async {
            self.service
                .generate_data_key(ctx.known()?, convert::generate_data_key(req)?)
                .await
                .map(convert::generate_data_key_done)
        }
        .await;
        self.close(ctx, answer).await
    }

    async fn generate_random_bytes(
        &self,
        request: Request<v1::GenerateRandomBytesRequest>,
    ) -> Reply<v1::GenerateRandomBytesResponse> {
        let (ctx, req) = self.admit(request, Operation::GenerateRandomBytes);
        let answer = async {
            self.service
                .generate_random_bytes(ctx.known()?, convert::generate_random_bytes(req)?)
                .await
                .map(convert::generate_random_bytes_done)
        }
        .await;
        self.close(ctx, answer).await
    }

    async fn generate_message_key(
        &self,
        request: Request<v1::GenerateMessageKeyRequest>,
    ) -> Reply<v1::GenerateMessageKeyResponse> {
        let (ctx, req) = self.admit(request, Operation::GenerateMessageKey);
        let answer = async {
            self.service
                .message_key(ctx.known()?, convert::generate_message_key(req)?)
                .await
                .map(convert::generate_message_key_done)
        }
        .await;
        self.close(ctx, answer).await
    }

    async fn generate_file_key(
        &self,
        request: Request<v1::GenerateFileKeyRequest>,
    ) -> Reply<v1::GenerateFileKeyResponse> {
        let (ctx, req) = self.admit(request, Operation::GenerateFileKey);
        let answer = async { self.service.file_key(ctx.known()?, convert::generate_file_key(req)?).await }.await;
        self.close(ctx, answer.map(convert::generate_file_key_done)).await
    }

    async fn open_message_key(&self, request: Request<v1::OpenMessageKeyRequest>) -> Reply<v1::OpenMessageKeyResponse> {
        let (ctx, req) = self.admit(request, Operation::OpenMessageKey);
        let answer = async {
            self.service
                .message_key(ctx.known()?, convert::open_message_key(req)?)
                .await
                .map(convert::open_message_key_done)
        }
        .await;
        self.close(ctx, answer).await
    }

    async fn sign(&self, request: Request<v1::SignRequest>) -> Reply<v1::SignResponse> {
        let (ctx, req) = self.admit(request, Operation::Sign);
        let answer = async { self.service.sign(ctx.known()?, convert::sign(req)?).await }.await;
        self.close(ctx, answer.map(convert::sign_done)).await
    }

    async fn sign_version(&self, request: Request<v1::SignVersionRequest>) -> Reply<v1::SignResponse> {
        let (ctx, req) = self.admit(request, Operation::SignVersion);
        let answer = async { self.service.sign_version(ctx.known()?, convert::sign_version(req)?).await }.await;
        self.close(ctx, answer.map(convert::sign_done)).await
    }

    async fn verify(&self, request: Request<v1::VerifyRequest>) -> Reply<v1::VerifyResponse> {
        let (ctx, req) = self.admit(request, Operation::Verify);
        let answer = async { self.service.verify(ctx.known()?, convert::verify(req)?).await }.await;
        self.close(ctx, answer.map(convert::verify_done)).await
    }

    async fn decapsulate(&self, request: Request<v1::DecapsulateRequest>) -> Reply<v1::DecapsulateResponse> {
        let (ctx, req) = self.admit(request, Operation::Decapsulate);
        let answer = async { self.service.decapsulate(ctx.known()?, convert::decapsulate(req)?).await }.await;
        self.close(ctx, answer.map(convert::decapsulate_done)).await
    }
}
