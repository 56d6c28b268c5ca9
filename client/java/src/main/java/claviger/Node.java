package claviger;

import java.net.InetAddress;
import java.net.UnknownHostException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;

/** One configured address. Behind a load balancer or a DNS name, each connection may lead to another server. */
final class Node {
  /** A connection is given up for its silence only after this long without an answer. */
  static final long SILENCE_NANOS_MAX = TimeUnit.SECONDS.toNanos(1);
  /** When the budget is spent, an address gets one reconnect per interval, so that a sealed cluster is not flooded with handshakes. */
  private static final long RECONNECT_INTERVAL_NANOS = TimeUnit.SECONDS.toNanos(1);
  /** A random balancer picks the one sealed node of three this often in a row in 1 of 6,561 cases. */
  private static final int ONLY_ADDRESS_RECONNECTS_MAX = 8;
  /** This takes a round-robin balancer through three nodes. */
  private static final int RECONNECTS_MAX = 2;
  private static final Pattern ADDRESS = Pattern.compile("([\\w.-]+|\\[[\\w:.%]+]):([1-9]\\d{0,4})");

  final String address;
  final int port;
  final boolean isFar;
  final Settings settings;
  final int reconnectBudget;
  private final String host;
  private Connection current;
  private boolean isClosed;
  private long budgetFullAt = System.nanoTime();
  private volatile List<InetAddress> remotes = List.of();
  private volatile InetAddress failedRemote;

  Node(String address, boolean isFar, boolean isOnly, Settings settings) {
    var parts = ADDRESS.matcher(address);
    if (!parts.matches() || Integer.parseInt(parts.group(2)) > 65_535) {
      throw new ConfigException("the address \"" + address + "\" is not host:port; correct CLAVIGER_ADDR or the builder's addresses");
    }
    this.address = address;
    this.host = parts.group(1);
    this.port = Integer.parseInt(parts.group(2));
    this.isFar = isFar;
    this.settings = settings;
    this.reconnectBudget = isOnly ? ONLY_ADDRESS_RECONNECTS_MAX : RECONNECTS_MAX;
  }

  /** Returns the current connection, or starts a new one. gRPC would reconnect by itself, but with the old certificate and IP address. */
  synchronized Connection acquire() {
    if (isClosed) {
      throw new ConfigException("the client is closed");
    }
    if (current != null && current.dialed.isDone() && !current.isReady()) {
      forget(current);
    }
    if (current == null) {
      current = new Connection(this);
      Cluster.BACKGROUND.execute(current::dial);
    }
    return current;
  }

  /** Returns the IP addresses in the order in which to dial them. While DNS fails, it uses the last answer. */
  List<InetAddress> resolve() throws UnknownHostException {
    try {
      remotes = List.of(InetAddress.getAllByName(host));
    } catch (UnknownHostException failure) {
      if (remotes.isEmpty()) {
        throw failure;
      }
    }

    // In a sorted ring every address gets its turn, even if DNS shuffles its answers.
    var ring = new ArrayList<>(remotes);
    if (failedRemote != null) {
      ring.sort(Comparator.comparing(InetAddress::getHostAddress));
      Collections.rotate(ring, -1 - ring.indexOf(failedRemote));
    }
    return ring;
  }

  /** Is {@link #forget} with a rate limit that all calls share. Returns whether the next attempt gets another connection. */
  synchronized boolean leave(Connection connection) {
    long spent = Math.max(budgetFullAt - System.nanoTime(), 0) + RECONNECT_INTERVAL_NANOS;
    if (current == connection && spent <= reconnectBudget * RECONNECT_INTERVAL_NANOS) {
      budgetFullAt = System.nanoTime() + spent;
      forget(connection);
    }
    return current != connection;
  }

  /** Makes the next call open a new connection. Calls in flight keep this one. */
  synchronized void forget(Connection connection) {
    if (current == connection) {
      current = null;
      failedRemote = connection.remote;
      connection.dialed.thenRun(() -> {
        if (connection.channel != null) {
          connection.channel.shutdown();
        }
      });
    }
  }

  synchronized void close() {
    isClosed = true;
    if (current != null) {
      if (current.channel != null) {
        current.channel.shutdownNow();
      }
      forget(current);
    }
  }
}
