package claviger;

import com.google.protobuf.Message;
import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.Context;
import io.grpc.ForwardingClientCallListener.SimpleForwardingClientCallListener;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.util.Objects;
import java.util.concurrent.CancellationException;

/** The call of a generated stub. A unary call gets the client's failover. A stream stays on the node where it started. */
final class StubCall<Q, R> extends ClientCall<Q, R> {
  private final Cluster cluster;
  private final MethodDescriptor<Q, R> method;
  private final CallOptions options;
  private final Metadata headers = new Metadata();
  private final Context.CancellableContext context = Context.current().withCancellation();
  private Listener<R> listener;
  private Q request;
  private boolean isRunning;
  private ClientCall<Q, R> stream;

  StubCall(Cluster cluster, MethodDescriptor<Q, R> method, CallOptions options, Metadata clientHeaders) {
    this.cluster = cluster;
    this.method = method;
    this.options = options;
    headers.merge(clientHeaders);
  }

  @Override
  public void start(Listener<R> responseListener, Metadata stubHeaders) {
    listener = responseListener;
    headers.merge(stubHeaders);
    if (method.getType() == MethodDescriptor.MethodType.UNARY) {
      return;
    }

    isRunning = true;
    context.close();
    try {
      startStream(cluster.connect());
    } catch (ClavigerException | CancellationException error) {
      fail(error);
    }
  }

  private void startStream(Connection connection) {
    Attempt.authorize(cluster.settings, headers);
    stream = connection.channel.newCall(method, options);
    stream.start(new SimpleForwardingClientCallListener<>(listener) {
      @Override
      public void onClose(Status status, Metadata trailers) {
        if (!status.isOk() && ClavigerException.from(status.asRuntimeException(trailers)).isNodeUnavailable()) {
          connection.node.leave(connection);
          cluster.skip(connection.node);
        }
        super.onClose(status, trailers);
      }
    }, headers);
  }

  @Override
  public void request(int count) {
    if (stream != null) {
      stream.request(count);
    }
  }

  @Override
  public boolean isReady() {
    return stream == null ? !isRunning : stream.isReady();
  }

  @Override
  public void sendMessage(Q message) {
    if (stream != null) {
      stream.sendMessage(message);
    } else {
      request = message;
    }
  }

  @Override
  public void halfClose() {
    if (stream != null) {
      stream.halfClose();
    } else {
      startUnary();
    }
  }

  @Override
  public void cancel(String message, Throwable cause) {
    if (stream != null) {
      stream.cancel(message, cause);
    } else {
      context.cancel(cause);
      startUnary();
    }
  }

  private synchronized void startUnary() {
    if (!isRunning && listener != null) {
      isRunning = true;
      Cluster.BACKGROUND.execute(context.wrap(this::runUnary));
    }
  }

  @SuppressWarnings("unchecked")
  private void runUnary() {
    try (context) {
      if (request == null) {
        throw new CancellationException("the call ended without a request");
      }
      var answer = cluster.call(method, (Message) request, headers, options);
      deliver(() -> {
        listener.onHeaders(answer.headers);
        listener.onMessage((R) answer.response);
        listener.onClose(Status.OK, new Metadata());
      });
    } catch (RuntimeException error) {
      fail(error);
    }
  }

  private void fail(RuntimeException error) {
    if (error instanceof ClavigerException known) {
      deliver(() -> listener.onClose(known.code().toStatus().withDescription(known.description()).withCause(known), known.trailers()));
    } else {
      var status = error instanceof CancellationException ? Status.CANCELLED : Status.INTERNAL;
      deliver(() -> listener.onClose(status.withDescription(error.getMessage()).withCause(error), new Metadata()));
    }
  }

  /** A blocking stub waits on the executor in its options. */
  private void deliver(Runnable callbacks) {
    Objects.requireNonNullElse(options.getExecutor(), Cluster.BACKGROUND).execute(callbacks);
  }
}
