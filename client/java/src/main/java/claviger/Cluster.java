package claviger;

import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import claviger.v1.CryptoGrpc;
import com.google.protobuf.Message;
import io.grpc.CallOptions;
import io.grpc.Context;
import io.grpc.Deadline;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.health.v1.HealthCheckRequest;
import io.grpc.health.v1.HealthCheckResponse;
import io.grpc.health.v1.HealthGrpc;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Comparator;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicBoolean;

/** The nodes of one client, and the order in which calls ask them. */
final class Cluster {
  static final Executor BACKGROUND = Executors.newCachedThreadPool(task -> {
    var thread = new Thread(task, "claviger");
    thread.setDaemon(true);
    return thread;
  });
  /** While a far or cut-off node answers, the client checks this often whether a better node can answer again. */
  private static final int PROBE_INTERVAL_SECONDS = 10;

  final RevisionFloor floor = new RevisionFloor();
  final Settings settings;
  /** The near nodes, then the far ones. */
  private final List<Node> nodes = new ArrayList<>();
  /** The node that answered last, the other nodes of its region, then the other region. */
  private volatile List<Node> order;
  private Deadline nextProbe = Deadline.after(0, SECONDS);

  Cluster(String addresses, Settings settings) {
    this.settings = settings;
    var near = split(addresses.split(";", 2)[0]);
    var all = new ArrayList<>(new LinkedHashSet<>(split(addresses.replaceFirst(";", ","))));
    if (near.isEmpty()) {
      throw new ConfigException("no near node is named; set CLAVIGER_ADDR or the builder's addresses to host:port,host:port");
    }

    // The order is random, so that many clients spread over the nodes.
    Collections.shuffle(all);
    all.forEach(address -> nodes.add(new Node(address, !near.contains(address), all.size() == 1, settings)));
    nodes.sort(Comparator.comparing(node -> node.isFar));
    prefer(nodes.get(0));
  }

  private static List<String> split(String list) {
    return Arrays.stream(list.split(",")).map(address -> address.strip().replaceFirst("^https://", "")).filter(text -> !text.isEmpty()).toList();
  }

  /** Returns the attempt that has the response. Without a deadline in the options, the configured timeout applies. */
  Attempt call(MethodDescriptor<?, ?> method, Message request, Metadata headers, CallOptions options) {
    var asked = order;
    Attempt answer;
    try {
      answer = run(method, request, headers, options, asked);
    } catch (UnavailableException error) {
      // The next call begins with a node that this call may have had no time to ask.
      if (order == asked) {
        skip(asked.get(0));
      }
      throw error;
    }

    if (answer.node != asked.get(0)) {
      prefer(answer.node);
    }
    if (answer.node.isFar || answer.isCutOff()) {
      startProbes(answer.isCutOff());
    }
    if (answer.error != null) {
      throw answer.error;
    }
    // A node reports its status without a quorum. That revision may be ahead of other nodes, so later reads must not wait for it.
    if (!method.getFullMethodName().equals("claviger.v1.Cluster/GetClusterStatus")) {
      floor.observe(Rpc.readRevision(answer.response));
    }
    return answer;
  }

  @SuppressWarnings("unchecked")
  private Attempt run(MethodDescriptor<?, ?> method, Message request, Metadata headers, CallOptions options, List<Node> asked) {
    var deadline = options.getDeadline() != null ? options.getDeadline() : Deadline.after(settings.timeout().toNanos(), NANOSECONDS);
    var inherited = Context.current().getDeadline();
    var limited = options.withDeadline(inherited == null ? deadline : deadline.minimum(inherited));
    return new Call((MethodDescriptor<Message, Message>) method, request, headers, limited, floor, asked).run();
  }

  /** Returns a connection to a node that responds, for a stream. */
  Connection connect() {
    return call(HealthGrpc.getCheckMethod(), healthCheck(), new Metadata(), CallOptions.DEFAULT).connection;
  }

  void skip(Node node) {
    prefer(nodes.get((nodes.indexOf(node) + 1) % nodes.size()));
  }

  void close() {
    nodes.forEach(Node::close);
  }

  private void prefer(Node first) {
    var ring = new ArrayList<>(nodes);
    Collections.rotate(ring, -nodes.indexOf(first));
    ring.sort(Comparator.comparing(node -> node.isFar != first.isFar));
    order = ring;
  }

  /** Looks for a current node in the background, so that a silent node does not delay calls. */
  private synchronized void startProbes(boolean includesFar) {
    if (nextProbe.isExpired()) {
      nextProbe = Deadline.after(PROBE_INTERVAL_SECONDS, SECONDS);
      var nearNodeServes = new AtomicBoolean();
      nodes.stream().filter(node -> includesFar || !node.isFar).forEach(node -> BACKGROUND.execute(() -> probe(node, nearNodeServes)));
    }
  }

  private void probe(Node node, AtomicBoolean nearNodeServes) {
    Attempt answer;
    try {
      var options = CallOptions.DEFAULT.withDeadlineAfter(PROBE_INTERVAL_SECONDS, SECONDS);
      answer = run(HealthGrpc.getCheckMethod(), healthCheck(), new Metadata(), options, List.of(node));
    } catch (ClavigerException stillAway) {
      return;
    }

    boolean serves = answer.response instanceof HealthCheckResponse health && health.getStatus() == HealthCheckResponse.ServingStatus.SERVING;
    if (!serves || answer.isCutOff()) {
      node.leave(answer.connection);
    } else if (node.isFar ? !nearNodeServes.get() : !nearNodeServes.getAndSet(true)) {
      prefer(node);
    }
  }

  private static Message healthCheck() {
    return HealthCheckRequest.newBuilder().setService(CryptoGrpc.SERVICE_NAME).build();
  }
}
