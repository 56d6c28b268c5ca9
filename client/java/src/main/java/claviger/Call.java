package claviger;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import claviger.v1.Common.RetryPolicy;
import com.google.protobuf.Message;
import io.grpc.CallOptions;
import io.grpc.Context;
import io.grpc.Deadline;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CancellationException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadLocalRandom;

/** One logical call: which node is asked next, when a second node is asked beside a silent one, and when to give up. It runs on one thread. */
final class Call {
  private static final long PAUSE_NANOS_MIN = MILLISECONDS.toNanos(20);
  private static final long PAUSE_NANOS_MAX = MILLISECONDS.toNanos(250);
  private static final long HEDGE_NANOS = MILLISECONDS.toNanos(300);
  /** For far nodes, for handshakes, and for signatures, which may wait for an HSM that all nodes share. */
  private static final long SLOW_HEDGE_NANOS = MILLISECONDS.toNanos(1000);
  /** The first node that reports a missing quorum has already waited for an election. */
  private static final long NO_QUORUM_NANOS_MAX = MILLISECONDS.toNanos(2500);
  private static final int SILENT_CONNECTIONS_MAX = 3;
  /** A node that answered says more about the cluster than one that did not. The empty reason stands for all others. */
  private static final List<String> RANKED_REASONS = List.of("unreachable", "deadline", "", "overloaded", "no_quorum", "not_founded", "sealed");

  private final MethodDescriptor<Message, Message> method;
  private final Message request;
  private final Metadata headers;
  private final CallOptions options;
  private final RevisionFloor floor;
  private final RetryPolicy policy;
  private final List<Node> order;
  private final long wholeNanos;

  private final BlockingQueue<Runnable> events = new LinkedBlockingQueue<>();
  private final List<Attempt> pending = new ArrayList<>();
  /** The nodes that this round has not asked yet. */
  private final List<Node> round;
  private final Map<Node, String> failures = new LinkedHashMap<>();
  private long pauseNanos = PAUSE_NANOS_MIN;
  private long pausedUntil = System.nanoTime();
  private boolean isWorthRetry;
  private boolean isRead;
  private int redials;
  private int silentConnections;
  private Deadline noQuorumLimit;
  private ClavigerException cause;
  private ClavigerException localRefusal;
  private Attempt decisive;

  Call(MethodDescriptor<Message, Message> method, Message request, Metadata headers, CallOptions options, RevisionFloor floor, List<Node> order) {
    this.method = method;
    this.request = Rpc.withRequestId(request);
    this.headers = headers;
    this.options = options;
    this.floor = floor;
    this.policy = method.getFullMethodName().startsWith("grpc.health.") ? RetryPolicy.RETRY_POLICY_ALWAYS : Rpc.choosePolicy(method, request);
    this.order = order;
    this.round = new ArrayList<>(order);
    this.wholeNanos = options.getDeadline().timeRemaining(NANOSECONDS);
  }

  /** Returns the attempt that got a response or a final refusal. Throws if no node could give either. */
  Attempt run() {
    try {
      while (decisive == null) {
        var event = events.poll();
        long left = options.getDeadline().timeRemaining(NANOSECONDS);
        if (left > 0 && Context.current().isCancelled()) {
          throw new CancellationException("the gRPC context was cancelled; a change may have been applied");
        }
        if (event == null && left <= 0) {
          List.copyOf(pending).forEach(attempt -> finish(attempt, false));
          throw giveUp();
        }

        event = event != null ? event : events.poll(Math.min(startNext(), left), NANOSECONDS);
        if (event != null) {
          event.run();
        }
      }
      return decisive;
    } catch (InterruptedException interrupted) {
      Thread.currentThread().interrupt();
      throw new CancellationException("the thread was interrupted; a change may have been applied");
    } finally {
      pending.forEach(Attempt::cancel);
    }
  }

  /** Starts an attempt if one is due. Returns the nanoseconds until the next check. */
  private long startNext() {
    if (round.isEmpty() && isWorthRetry && (noQuorumLimit == null || !noQuorumLimit.isExpired())) {
      order.stream().filter(node -> !isPending(node)).forEach(round::add);
      isWorthRetry = false;
      // The pause is random, so that clients that failed together do not retry together.
      pausedUntil = System.nanoTime() + ThreadLocalRandom.current().nextLong(pauseNanos / 2, pauseNanos);
      pauseNanos = Math.min(2 * pauseNanos, PAUSE_NANOS_MAX);
    }
    if (round.isEmpty() && pending.isEmpty()) {
      throw giveUp();
    }
    if (!pending.isEmpty() && policy != RetryPolicy.RETRY_POLICY_ALWAYS) {
      return Long.MAX_VALUE;
    }
    if (round.isEmpty()) {
      return abandonSilentAttempt();
    }

    long wait = pausedUntil - System.nanoTime();
    for (var attempt : pending) {
      boolean isSlow = round.get(0).isFar && !attempt.node.isFar || !attempt.connection.isReady() || method.getBareMethodName().contains("Sign");
      wait = Math.max(wait, Math.min(isSlow ? SLOW_HEDGE_NANOS : HEDGE_NANOS, wholeNanos / 2) - attempt.silenceNanos());
    }
    if (wait <= 0) {
      var attempt = new Attempt(round.remove(0));
      pending.add(attempt);
      attempt.connection.dialed.thenRun(() -> events.add(() -> send(attempt)));
    }
    return wait;
  }

  /** With only one address, a new connection must take the place of the next node. Returns the nanoseconds until the next check. */
  private long abandonSilentAttempt() {
    var attempt = pending.get(pending.size() - 1);
    if (order.size() > 1 || silentConnections == SILENT_CONNECTIONS_MAX || attempt.isAbandoned) {
      return Long.MAX_VALUE;
    }

    // The wait doubles, because the call may just be slow, and each copy slows it further. A dial has its own timeout.
    long wait = (Node.SILENCE_NANOS_MAX << silentConnections) - attempt.silenceNanos();
    if (wait > 0 || !attempt.connection.dialed.isDone() || !attempt.node.leave(attempt.connection)) {
      return wait > 0 ? wait : Node.SILENCE_NANOS_MAX;
    }
    attempt.isAbandoned = true;
    silentConnections++;
    round.add(attempt.node);
    return 0;
  }

  private void send(Attempt attempt) {
    if (attempt.connection.channel == null) {
      finish(attempt, true);
      return;
    }

    // One node gets only a share of the time, so that a hung node leaves time for the others.
    var deadline = options.getDeadline();
    if (order.size() > 1 && policy != RetryPolicy.RETRY_POLICY_ONLY_IF_UNSENT) {
      long share = Math.max(Math.min(SLOW_HEDGE_NANOS, wholeNanos / 2), Math.max(wholeNanos / 3, HEDGE_NANOS));
      deadline = deadline.minimum(Deadline.after(share, NANOSECONDS));
    }
    var sent = Rpc.withMinRevision(request, floor.minRevision());
    isRead = sent != request;
    attempt.send(method, sent, headers, options.withDeadline(deadline), () -> events.add(() -> finish(attempt, true)));
    if (method.getBareMethodName().startsWith("Sign")) {
      attempt.watchHsmWait(deadline, 0);
    }
  }

  private void finish(Attempt attempt, boolean hasEnded) {
    attempt.classify(hasEnded);
    if (hasEnded) {
      pending.remove(attempt);
    }
    updateFloor(attempt);

    var error = attempt.error;
    if (attempt.isLocal) {
      localRefusal = error;
    } else if (!(error instanceof UnavailableException)) {
      decisive = attempt;
    } else if (policy == RetryPolicy.RETRY_POLICY_ONLY_IF_UNSENT && attempt.wasSent) {
      throw error.reason().equals("unreachable")
          ? ClavigerException.of(Status.Code.UNAVAILABLE, "unknown", "the connection broke, and the call may or may not have been executed")
          : error;
    } else {
      recordFailure(attempt);
    }
  }

  private void updateFloor(Attempt attempt) {
    var code = attempt.error == null ? Status.Code.OK : attempt.error.code();
    // A cut-off node replaces these refusals with UNAVAILABLE.
    boolean isCurrent = code == Status.Code.NOT_FOUND || code == Status.Code.FAILED_PRECONDITION || code == Status.Code.PERMISSION_DENIED;
    if (attempt.error != null && attempt.error.metadata().containsKey("cut_off")) {
      floor.recordRefusal();
    } else if (isRead && (isCurrent || code == Status.Code.OK && !attempt.isCutOff())) {
      floor.restore();
    }
  }

  private void recordFailure(Attempt attempt) {
    if (cause == null || rank(attempt.error) >= rank(cause)) {
      cause = attempt.error;
    }
    if (noQuorumLimit == null && attempt.error.reason().equals("no_quorum")) {
      noQuorumLimit = Deadline.after(NO_QUORUM_NANOS_MAX, NANOSECONDS);
    }
    failures.put(attempt.node, attempt.node.address + ": " + attempt.error.description());
    isWorthRetry |= attempt.isWorthRetry;

    // The address is asked again in this round, after the other addresses of its region.
    var node = attempt.node;
    if (attempt.shouldRedial && !isPending(node) && !round.contains(node) && redials++ < node.reconnectBudget * order.size()) {
      round.add((int) round.stream().takeWhile(next -> next.isFar == node.isFar).count(), node);
    }
  }

  private ClavigerException giveUp() {
    if (localRefusal != null && (cause == null || rank(cause) <= RANKED_REASONS.indexOf("deadline"))) {
      return localRefusal.withMessage(localRefusal.description());
    }
    return cause == null
        ? ClavigerException.of(Status.Code.DEADLINE_EXCEEDED, "deadline", "the deadline had passed before the call")
        : cause.withMessage(String.join("; ", failures.values()));
  }

  private boolean isPending(Node node) {
    return pending.stream().anyMatch(attempt -> attempt.node == node && !attempt.isAbandoned);
  }

  private static int rank(ClavigerException error) {
    return RANKED_REASONS.indexOf(RANKED_REASONS.contains(error.reason()) ? error.reason() : "");
  }
}
