//! Hides the types of a call's request and answer from the code that chooses nodes and retries. That code is large, and every program
//! would otherwise compile it once for each RPC.

use futures_util::future::{BoxFuture, FutureExt, TryFutureExt};
use std::any::Any;
use tonic::{Request, Response, Status, transport::Channel};

/// Sends the call's request once, with the metadata of the given empty request.
pub(crate) type SendAttempt<'a> =
    dyn Fn(Channel, Request<()>) -> BoxFuture<'a, Result<AnyAnswer, Status>> + Send + Sync + 'a;

pub(crate) struct AnyAnswer {
    message: Box<dyn Any + Send>,
    /// True if the node was cut off from the cluster (it had no leader) when it answered.
    pub(crate) is_cut_off: bool,
}

impl AnyAnswer {
    /// Restores the type of the response. `Resp` must be the type that was erased by [`erase_types`].
    pub(crate) fn into_typed<Resp: 'static>(self) -> Resp {
        *self.message.downcast().expect("an answer has the type that its call sends")
    }
}

pub(crate) fn erase_types<'a, Req, Resp, SendFn, Fut>(request: Req, send: SendFn) -> Box<SendAttempt<'a>>
where
    Req: Clone + Send + Sync + 'a,
    Resp: Send + 'static,
    SendFn: Fn(Channel, Request<Req>) -> Fut + Send + Sync + 'a,
    Fut: Future<Output = Result<Response<Resp>, Status>> + Send + 'a,
{
    Box::new(move |channel, empty| {
        let answer = send(channel, empty.map(|()| request.clone()));
        let erase = |response: Response<Resp>| AnyAnswer {
            is_cut_off: is_from_cut_off_node(&response),
            message: Box::new(response.into_inner()),
        };
        answer.map_ok(erase).boxed()
    })
}

pub(crate) fn is_from_cut_off_node<T>(response: &Response<T>) -> bool {
    response.metadata().contains_key(claviger_proto::headers::CUT_OFF)
}
