//! The one body that all unary RPCs share.

/// Implements a gRPC service for `GrpcApi`. Each line is one unary RPC:
///
/// ```text
/// GetKey get_key: parse_get_key => service.get_key => get_key_response;
/// ```
///
/// The handler refuses an unauthenticated caller, parses the request, calls the method, converts its result, and writes the audit
/// record. **It does not authorize**: the called method gets its own permit. Handlers of another shape follow the table.
macro_rules! implement_service {
    (
        $service:ident { $($rpc:ident $handler:ident: $parse:path => $part:ident.$method:ident => $respond:expr;)+ }
        $($other_handlers:tt)*
    ) => {
        #[tonic::async_trait]
        impl $service for super::GrpcApi {
            $(async fn $handler(
                &self,
                request: tonic::Request<<claviger_proto::rpc::$rpc as claviger_proto::rpc::Rpc>::Request>,
            ) -> super::GrpcResult<<claviger_proto::rpc::$rpc as claviger_proto::rpc::Rpc>::Response> {
                let (ctx, req) = self.begin_request(request, claviger_core::policy::Operation::$rpc);
                let answer = async { self.$part.$method(ctx.authenticated()?, $parse(req)?).await.map($respond) };
                let answer = ctx.in_span(answer).await;
                self.audit_and_respond(ctx, answer).await
            })+

            $($other_handlers)*
        }
    };
}
