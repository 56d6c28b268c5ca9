//! Encryption and decryption: `claviger.v1.Crypto`.

use super::{GrpcApi, GrpcResult, convert, status, stream};
use crate::service::ChunkStream;
use claviger_core::policy::Operation;
use claviger_proto::v1::{self, crypto_server::Crypto};
use futures_util::StreamExt;
use std::pin::Pin;
use tonic::{Request, Status, Streaming, async_trait};

type ResponseStream<T> = Pin<Box<dyn futures_util::Stream<Item = Result<T, Status>> + Send>>;

#[async_trait]
impl Crypto for GrpcApi {
    type PipelineStream = ResponseStream<v1::PipelineResponse>;
    type EncryptStreamStream = ResponseStream<v1::EncryptStreamResponse>;
    type DecryptStreamStream = ResponseStream<v1::DecryptStreamResponse>;

    async fn encrypt(&self, request: Request<v1::EncryptRequest>) -> GrpcResult<v1::EncryptResponse> {
        let (ctx, req) = self.begin_request(request, Operation::Encrypt);
        let answer = async {
            self.service
                .encrypt(ctx.authenticated()?, convert::parse_encrypt(req)?)
                .await
                .map(convert::encrypt_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn decrypt(&self, request: Request<v1::DecryptRequest>) -> GrpcResult<v1::DecryptResponse> {
        let (ctx, req) = self.begin_request(request, Operation::Decrypt);
        let answer = async {
            self.service
                .decrypt(ctx.authenticated()?, convert::parse_decrypt(req)?)
                .await
                .map(convert::decrypt_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn re_encrypt(&self, request: Request<v1::ReEncryptRequest>) -> GrpcResult<v1::ReEncryptResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ReEncrypt);
        let answer = async {
            self.service
                .re_encrypt(ctx.authenticated()?, convert::parse_re_encrypt(req)?)
                .await
                .map(convert::re_encrypt_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn batch_encrypt(&self, request: Request<v1::BatchEncryptRequest>) -> GrpcResult<v1::BatchEncryptResponse> {
        let (ctx, req) = self.begin_request(request, Operation::BatchEncrypt);
        let answer = async {
            self.service
                .batch_encrypt(ctx.authenticated()?, convert::parse_batch_encrypt(req)?)
                .await
                .map(convert::batch_encrypt_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn batch_decrypt(&self, request: Request<v1::BatchDecryptRequest>) -> GrpcResult<v1::BatchDecryptResponse> {
        let (ctx, req) = self.begin_request(request, Operation::BatchDecrypt);
        let answer = async {
            self.service
                .batch_decrypt(ctx.authenticated()?, convert::parse_batch_decrypt(req)?)
                .await
                .map(convert::batch_decrypt_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn batch_re_encrypt(
        &self,
        request: Request<v1::BatchReEncryptRequest>,
    ) -> GrpcResult<v1::BatchReEncryptResponse> {
        let (ctx, req) = self.begin_request(request, Operation::BatchReEncrypt);
        let answer = async {
            self.service
                .batch_re_encrypt(ctx.authenticated()?, convert::parse_batch_re_encrypt(req)?)
                .await
                .map(convert::batch_re_encrypt_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn pipeline(&self, request: Request<Streaming<v1::PipelineRequest>>) -> GrpcResult<Self::PipelineStream> {
        let (ctx, frames) = self.begin_request_without_confirmation(request, Operation::Pipeline);
        let answer = async { self.service.authorize_pipeline(ctx.authenticated()?, ()).await }.await;
        let answers = |pipeline| -> Self::PipelineStream {
            let answers = self.service.run_pipeline(pipeline, stream::parse_pipeline_frames(frames));
            Box::pin(answers.map(|answer| answer.map(convert::pipeline_response).map_err(status::from_error)))
        };
        self.audit_and_respond(ctx, answer.map(answers)).await
    }

    async fn encrypt_stream(
        &self,
        request: Request<Streaming<v1::EncryptStreamRequest>>,
    ) -> GrpcResult<Self::EncryptStreamStream> {
        let (ctx, frames) = self.begin_request_without_confirmation(request, Operation::EncryptStream);
        let answer = async {
            self.service.open_chunk_stream(ctx.authenticated()?, stream::parse_encrypt_stream_frames(frames)).await
        }
        .await;
        let answers = |chunks: ChunkStream<_, _>| -> Self::EncryptStreamStream {
            let started = convert::encrypt_stream_started_response(chunks.header(), chunks.revision());
            Box::pin(stream::started_then_chunk_responses(
                started,
                chunks.into_output_stream(),
                convert::encrypted_chunk_response,
            ))
        };
        self.audit_and_respond(ctx, answer.map(answers)).await
    }

    async fn decrypt_stream(
        &self,
        request: Request<Streaming<v1::DecryptStreamRequest>>,
    ) -> GrpcResult<Self::DecryptStreamStream> {
        let (ctx, frames) = self.begin_request_without_confirmation(request, Operation::DecryptStream);
        let answer = async {
            self.service.open_chunk_stream(ctx.authenticated()?, stream::parse_decrypt_stream_frames(frames)).await
        }
        .await;
        let answers = |chunks: ChunkStream<_, _>| -> Self::DecryptStreamStream {
            let started = convert::decrypt_stream_started_response(chunks.header(), chunks.revision());
            Box::pin(stream::started_then_chunk_responses(
                started,
                chunks.into_output_stream(),
                convert::decrypted_chunk_response,
            ))
        };
        self.audit_and_respond(ctx, answer.map(answers)).await
    }

    async fn generate_data_key(
        &self,
        request: Request<v1::GenerateDataKeyRequest>,
    ) -> GrpcResult<v1::GenerateDataKeyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::GenerateDataKey);
        let answer = async {
            self.service
                .generate_data_key(ctx.authenticated()?, convert::parse_generate_data_key(req)?)
                .await
                .map(convert::generate_data_key_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn generate_random_bytes(
        &self,
        request: Request<v1::GenerateRandomBytesRequest>,
    ) -> GrpcResult<v1::GenerateRandomBytesResponse> {
        let (ctx, req) = self.begin_request(request, Operation::GenerateRandomBytes);
        let answer = async {
            self.service
                .generate_random_bytes(ctx.authenticated()?, convert::parse_generate_random_bytes(req)?)
                .await
                .map(convert::generate_random_bytes_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn generate_message_key(
        &self,
        request: Request<v1::GenerateMessageKeyRequest>,
    ) -> GrpcResult<v1::GenerateMessageKeyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::GenerateMessageKey);
        let answer = async {
            self.service
                .generate_or_open_message_key(ctx.authenticated()?, convert::parse_generate_message_key(req)?)
                .await
                .map(convert::generate_message_key_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn generate_file_key(
        &self,
        request: Request<v1::GenerateFileKeyRequest>,
    ) -> GrpcResult<v1::GenerateFileKeyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::GenerateFileKey);
        let answer = async {
            self.service.generate_file_key(ctx.authenticated()?, convert::parse_generate_file_key(req)?).await
        }
        .await;
        self.audit_and_respond(ctx, answer.map(convert::generate_file_key_response)).await
    }

    async fn open_message_key(
        &self,
        request: Request<v1::OpenMessageKeyRequest>,
    ) -> GrpcResult<v1::OpenMessageKeyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::OpenMessageKey);
        let answer = async {
            self.service
                .generate_or_open_message_key(ctx.authenticated()?, convert::parse_open_message_key(req)?)
                .await
                .map(convert::open_message_key_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn sign(&self, request: Request<v1::SignRequest>) -> GrpcResult<v1::SignResponse> {
        let (ctx, req) = self.begin_request(request, Operation::Sign);
        let answer = async { self.service.sign(ctx.authenticated()?, convert::parse_sign(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::sign_response)).await
    }

    async fn sign_version(&self, request: Request<v1::SignVersionRequest>) -> GrpcResult<v1::SignResponse> {
        let (ctx, req) = self.begin_request(request, Operation::SignVersion);
        let answer =
            async { self.service.sign_version(ctx.authenticated()?, convert::parse_sign_version(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::sign_response)).await
    }

    async fn verify(&self, request: Request<v1::VerifyRequest>) -> GrpcResult<v1::VerifyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::Verify);
        let answer = async { self.service.verify(ctx.authenticated()?, convert::parse_verify(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::verify_response)).await
    }

    async fn decapsulate(&self, request: Request<v1::DecapsulateRequest>) -> GrpcResult<v1::DecapsulateResponse> {
        let (ctx, req) = self.begin_request(request, Operation::Decapsulate);
        let answer =
            async { self.service.decapsulate(ctx.authenticated()?, convert::parse_decapsulate(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::decapsulate_response)).await
    }
}
