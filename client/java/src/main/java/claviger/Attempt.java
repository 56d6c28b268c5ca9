package claviger;

import com.google.protobuf.Message;
import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.Deadline;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.health.v1.HealthCheckRequest;
import io.grpc.health.v1.HealthCheckResponse.ServingStatus;
import io.grpc.health.v1.HealthGrpc;
import java.time.Duration;
import java.util.Arrays;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;

/** Sends a request once, on one connection, and classifies the outcome. */
final class Attempt extends ClientCall.Listener<Message> {
  private static final Metadata.Key<String> AUTHORIZATION = Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);
  private static final Metadata.Key<String> CUT_OFF = Metadata.Key.of("claviger-cut-off", Metadata.ASCII_STRING_MARSHALLER);
  private static final Duration TOKEN_AGE_MAX = Duration.ofSeconds(1);
  private static final Executor NEXT_HSM_CHECK = CompletableFuture.delayedExecutor(100, TimeUnit.MILLISECONDS, Cluster.BACKGROUND);
  /** At the first check, the node may still be checking the caller's right. */
  private static final int HSM_DENIALS_MAX = 2;

  final Connection connection;
  final Node node;
  long beganAt = System.nanoTime();
  Metadata headers = new Metadata();
  Message response;
  ClavigerException error;
  /** The node may have executed the call. */
  boolean wasSent;
  /** Only this node refuses the call. Another node may accept it. */
  boolean isLocal;
  /** The same node may be able to answer soon. */
  boolean isWorthRetry;
  /** Nothing was executed, and the next connection may lead to another node. */
  boolean shouldRedial;
  /** The connection was given up as silent, but an answer still counts. */
  boolean isAbandoned;
  private ClientCall<Message, Message> call;
  private Runnable onEnd;
  private String token;
  private Status status = Status.DEADLINE_EXCEEDED;
  /** Null until the call has ended. */
  private volatile Metadata trailers;

  Attempt(Node node) {
    this.node = node;
    this.connection = node.acquire();
  }

  /** Adds the token to the headers, and returns it. Returns null if the caller has a certificate. */
  static String authorize(Settings settings, Metadata headers) {
    if (settings.token() == null) {
      return null;
    }
    String token = settings.token().get(TOKEN_AGE_MAX);
    headers.discardAll(AUTHORIZATION);
    headers.put(AUTHORIZATION, "Bearer " + token);
    return token;
  }

  void send(MethodDescriptor<Message, Message> method, Message request, Metadata callerHeaders, CallOptions options, Runnable whenEnded) {
    var sentHeaders = new Metadata();
    sentHeaders.merge(callerHeaders);
    token = authorize(node.settings, sentHeaders);
    onEnd = whenEnded;
    beganAt = System.nanoTime();

    // The listener only stores values, so it can run on the network thread.
    call = connection.channel.newCall(method, options.withExecutor(Runnable::run));
    call.start(this, sentHeaders);
    call.request(2);
    call.sendMessage(request);
    call.halfClose();
  }

  /** Keeps the connection from counting as silent while its node waits for an HSM. A second request would only double the HSM's work. */
  void watchHsmWait(Deadline deadline, int denials) {
    NEXT_HSM_CHECK.execute(() -> {
      if (trailers == null && denials < HSM_DENIALS_MAX && connection.isReady()) {
        boolean isWaiting = isWaitingForHsm(deadline);
        if (isWaiting) {
          connection.answeredAt = System.nanoTime();
        }
        watchHsmWait(deadline, isWaiting ? denials : denials + 1);
      }
    });
  }

  private boolean isWaitingForHsm(Deadline deadline) {
    var request = HealthCheckRequest.newBuilder().setService("claviger.hsm.waiting").build();
    try {
      return HealthGrpc.newBlockingStub(connection.channel).withDeadline(deadline).check(request).getStatus() == ServingStatus.SERVING;
    } catch (StatusRuntimeException silentOrOlderNode) {
      return false;
    }
  }

  void cancel() {
    if (call != null) {
      call.cancel("the call has ended", null);
    }
  }

  boolean isCutOff() {
    return headers.containsKey(CUT_OFF);
  }

  /** A busy node keeps answering some calls, so it does not count as silent, and overload does not multiply the load. */
  long silenceNanos() {
    long now = System.nanoTime();
    return Math.min(now - beganAt, now - connection.answeredAt);
  }

  @Override
  public void onHeaders(Metadata received) {
    headers = received;
  }

  @Override
  public void onMessage(Message received) {
    response = received;
  }

  @Override
  public void onClose(Status received, Metadata receivedTrailers) {
    status = received;
    trailers = receivedTrailers;
    onEnd.run();
  }

  /** Sets the error and its flags, and gives up the connection if its node cannot answer. */
  void classify(boolean hasEnded) {
    if (call == null) {
      error = connection.error != null ? connection.error : unavailable("unreachable", "the handshake timed out");
      isLocal = error instanceof DeniedException;
      isWorthRetry = connection.isDialTimeout;
      shouldRedial = hasEnded && !isLocal && !isWorthRetry && node.leave(connection);
    } else if (hasEnded && status.isOk()) {
      connection.answeredAt = System.nanoTime();
      error = response == null ? ClavigerException.unreadableAnswer() : null;
    } else {
      classifyStatus(hasEnded ? status.asRuntimeException(trailers) : Status.DEADLINE_EXCEEDED.asRuntimeException());
    }
  }

  private void classifyStatus(StatusRuntimeException failure) {
    error = ClavigerException.from(failure);
    var code = error.code();
    wasSent = true;

    if (error instanceof DeniedException) {
      classifyDenial();
    } else if (!ClavigerException.readErrorInfo(failure.getTrailers()).getReason().isEmpty()) {
      connection.answeredAt = System.nanoTime();
      // The node never had a revision that the client has seen.
      isLocal = error.metadata().containsKey("revision") && !(error instanceof UnavailableException);
      wasSent = !error.reason().matches("sealed|not_founded|leaving");
      shouldRedial = error.isNodeUnavailable() && node.leave(connection) && !wasSent;
    } else if (code == Status.Code.UNIMPLEMENTED) {
      isLocal = true;
      error = token == null
          ? ClavigerException.of(code, "unimplemented", "the nodes that were asked do not know this call; upgrade them")
          : ClavigerException.of(Status.Code.PERMISSION_DENIED, "denied", "this call needs a certificate instead of a token, or newer nodes");
    } else if (code == Status.Code.DEADLINE_EXCEEDED || code == Status.Code.CANCELLED) {
      error = ClavigerException.of(Status.Code.DEADLINE_EXCEEDED, "deadline", "the node did not answer in time");
      if (System.nanoTime() - connection.answeredAt >= Node.SILENCE_NANOS_MAX) {
        node.leave(connection);
      }
    } else if (code == Status.Code.UNAVAILABLE || error instanceof BrokenException && (failure.getCause() != null || !connection.isReady())) {
      error = unavailable("unreachable", "the connection broke");
      node.forget(connection);
    }
    isWorthRetry |= wasSent;
  }

  private void classifyDenial() {
    var settings = node.settings;
    boolean isRenewed = token != null
        ? !token.equals(settings.token().get(Duration.ZERO))
        : !Arrays.equals(connection.credentials.chain, settings.credentials().get(Duration.ZERO).chain);
    // A node closes the connection after it has refused a token.
    if (isRenewed || error.code() == Status.Code.UNAUTHENTICATED) {
      node.forget(connection);
    }

    wasSent = false;
    isWorthRetry = isRenewed;
    String warning = (token != null ? settings.token() : settings.credentials()).warning();
    error = isRenewed ? unavailable("", "the node refused credentials that are now renewed") : error.withMessage(error.description() + warning);
  }

  private static ClavigerException unavailable(String reason, String message) {
    return ClavigerException.of(Status.Code.UNAVAILABLE, reason, message);
  }
}
