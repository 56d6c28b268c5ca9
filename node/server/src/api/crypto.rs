//! Encryption and decryption: `claviger.v1.Crypto`.

use super::{GrpcResult, convert::*, status, stream};
use crate::service::ChunkStream;
use claviger_core::policy::Operation;
use claviger_proto::v1::{self, crypto_server::Crypto};
use futures_util::StreamExt;
use std::pin::Pin;
use tonic::{Request, Status, Streaming};

type ResponseStream<T> = Pin<Box<dyn futures_util::Stream<Item = Result<T, Status>> + Send>>;

implement_service! {
    Crypto {
        Encrypt encrypt: parse_encrypt => service.encrypt => encrypt_response(encrypted, revision);
        Decrypt decrypt: parse_decrypt => service.decrypt => decrypt_response(decrypted, revision);
        ReEncrypt re_encrypt: parse_re_encrypt => service.re_encrypt => re_encrypt_response(encrypted, revision);
        BatchEncrypt batch_encrypt: parse_batch_encrypt => service.batch_encrypt => batch_encrypt_response;
        BatchDecrypt batch_decrypt: parse_batch_decrypt => service.batch_decrypt => batch_decrypt_response;
        BatchReEncrypt batch_re_encrypt:
            parse_batch_re_encrypt => service.batch_re_encrypt => batch_re_encrypt_response;
        GenerateDataKey generate_data_key:
            parse_generate_data_key => service.generate_data_key => generate_data_key_response(data_key, revision);
        GenerateRandomBytes generate_random_bytes:
            parse_generate_random_bytes => service.generate_random_bytes => generate_random_bytes_response;
        GenerateMessageKey generate_message_key:
            parse_generate_message_key => service.generate_or_open_message_key
            => generate_message_key_response(stream_key, revision);
        GenerateFileKey generate_file_key:
            parse_generate_file_key => service.generate_file_key => generate_file_key_response(stream_key, revision);
        OpenMessageKey open_message_key:
            parse_open_message_key => service.generate_or_open_message_key
            => open_message_key_response(stream_key, revision);
        Sign sign: parse_sign => service.sign => sign_response(signed, revision);
        SignVersion sign_version: parse_sign_version => service.sign_version => sign_response(signed, revision);
        BatchSign batch_sign: parse_batch_sign => service.batch_sign => batch_sign_response;
        SignWithOptions sign_with_options:
            parse_sign_with_options => service.sign_version => sign_response(signed, revision);
        VerifyWithOptions verify_with_options:
            parse_verify_with_options => service.verify(req, signed) => verify_response(version, revision);
        Verify verify: parse_verify => service.verify(req, signed) => verify_response(version, revision);
        Decapsulate decapsulate: parse_decapsulate => service.decapsulate => decapsulate_response(shared, revision);
    }

    type PipelineStream = ResponseStream<v1::PipelineResponse>;
    type EncryptStreamStream = ResponseStream<v1::EncryptStreamResponse>;
    type DecryptStreamStream = ResponseStream<v1::DecryptStreamResponse>;

    async fn pipeline(&self, request: Request<Streaming<v1::PipelineRequest>>) -> GrpcResult<Self::PipelineStream> {
        let (ctx, frames) = self.begin_request_without_confirmation(request, Operation::Pipeline);
        let answer = async { self.service.authorize_pipeline(ctx.authenticated()?).await }.await;
        let answers = |pipeline| -> Self::PipelineStream {
            let answers = self.service.run_pipeline(pipeline, stream::parse_pipeline_frames(frames));
            Box::pin(answers.map(|answer| answer.map(pipeline_response).map_err(status::from_error)))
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
            let started = encrypt_stream_started_response(chunks.header(), chunks.revision());
            Box::pin(stream::started_then_chunk_responses(
                started,
                chunks.into_output_stream(),
                encrypted_chunk_response,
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
            let started = decrypt_stream_started_response(chunks.header(), chunks.revision());
            Box::pin(stream::started_then_chunk_responses(
                started,
                chunks.into_output_stream(),
                decrypted_chunk_response,
            ))
        };
        self.audit_and_respond(ctx, answer.map(answers)).await
    }
}
