//! The handler code that all unary RPCs share.

/// Implements a gRPC service for `GrpcApi`. Each line is one unary RPC:
///
/// ```text
/// ListKeys list_keys: parse_list_keys => service.list_keys => list_keys_response;
/// ```
///
/// If the method takes several arguments, or none, the line names the values that the parser returns: `service.get_key(name, read)`.
/// If the method returns several values, the line names them too: `create_key_response(key, revision)`.
///
/// The handler refuses an unauthenticated caller, parses the request, calls the method, converts its result, and writes the audit
/// record. **It does not authorize**: the called method gets its own permit. Handlers of another shape follow the table.
macro_rules! implement_service {
    (
        $service:ident {$(
            $rpc:ident $handler:ident:
                $parse:path => $part:ident.$method:ident $(($($argument:ident),*))? => $respond:ident $(($($output:ident),*))?;
        )+}
        $($other_handlers:tt)*
    ) => {
        #[tonic::async_trait]
        impl $service for super::GrpcApi {
            $(async fn $handler(
                &self,
                request: tonic::Request<<claviger_proto::rpc::$rpc as claviger_proto::rpc::Rpc>::Request>,
            ) -> super::GrpcResult<<claviger_proto::rpc::$rpc as claviger_proto::rpc::Rpc>::Response> {
                let (ctx, req) = self.begin_request(request, claviger_core::policy::Operation::$rpc);
                let answer = async {
                    let ctx = ctx.authenticated()?;
                    call_with_parsed!(self.$part, $method, ctx, $parse(req)? $(, ($($argument),*))?)
                        .await
                        .map(respond_with!($respond $(, ($($output),*))?))
                };
                let answer = ctx.in_span(answer).await;
                self.audit_and_respond(ctx, answer).await
            })+

            $($other_handlers)*
        }
    };
}

/// Calls a method with the parsed request. The request is passed as one argument, or is split into the named arguments.
macro_rules! call_with_parsed {
    ($part:expr, $method:ident, $ctx:ident, $parsed:expr) => {
        $part.$method($ctx, $parsed)
    };
    ($part:expr, $method:ident, $ctx:ident, $parsed:expr, ($($argument:ident),*)) => {{
        let ($($argument),*) = $parsed;
        $part.$method($ctx, $($argument),*)
    }};
}

/// Expands to the function that converts a method's result. The function takes the result as one argument, or as the named values.
macro_rules! respond_with {
    ($respond:ident) => {
        $respond
    };
    ($respond:ident, ($($output:ident),*)) => {
        |($($output),*)| $respond($($output),*)
    };
}
