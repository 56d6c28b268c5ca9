package claviger;

import static java.util.concurrent.TimeUnit.SECONDS;

import io.grpc.ConnectivityState;
import io.grpc.ManagedChannel;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.health.v1.HealthCheckRequest;
import io.grpc.health.v1.HealthGrpc;
import io.grpc.netty.shaded.io.grpc.netty.GrpcSslContexts;
import io.grpc.netty.shaded.io.grpc.netty.NettyChannelBuilder;
import io.grpc.netty.shaded.io.netty.handler.ssl.SslContextBuilder;
import io.grpc.netty.shaded.io.netty.handler.ssl.SslProvider;
import io.grpc.util.AdvancedTlsX509KeyManager;
import io.grpc.util.AdvancedTlsX509TrustManager;
import io.grpc.util.AdvancedTlsX509TrustManager.Verification;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.security.GeneralSecurityException;
import java.security.cert.CertificateException;
import java.security.cert.X509Certificate;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Date;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.regex.Pattern;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.SSLException;

/** One TLS connection to a server that has proven to be a node. Calls share it from the start of its dial. */
final class Connection implements AdvancedTlsX509TrustManager.SslSocketAndEnginePeerVerifier {
  private static final int CONNECT_SECONDS_MAX = 2;
  /** The longest answer holds the cluster's whole config chain. */
  private static final int ANSWER_BYTES_MAX = 256 << 20;
  private static final Integer SAN_URI = 6;
  private static final Pattern NODE_URI = Pattern.compile("spiffe://([^/]+)/claviger/node/(?:0|[1-9][0-9]*)");

  final Node node;
  /** Completes when the dial has ended. Then either the channel or the error is set. */
  final CompletableFuture<Void> dialed = new CompletableFuture<>();
  volatile Credentials credentials;
  volatile InetAddress remote;
  volatile ManagedChannel channel;
  volatile ClavigerException error;
  volatile boolean isDialTimeout;
  volatile long answeredAt = System.nanoTime();
  private volatile boolean isVerified;

  Connection(Node node) {
    this.node = node;
  }

  boolean isReady() {
    return channel != null && channel.getState(false) == ConnectivityState.READY;
  }

  /** Tries each address of the node's name. The error keeps every cause, so that a closed port does not hide a bad certificate. */
  void dial() {
    var failures = new ArrayList<String>();
    try {
      credentials = node.settings.credentials().get(Duration.ZERO);
      for (var address : node.resolve()) {
        remote = address;
        failures.add(connect());
        if (channel != null || error != null) {
          return;
        }
      }
    } catch (IOException | GeneralSecurityException | InterruptedException | RuntimeException cause) {
      failures.add(cause.toString());
    } finally {
      if (channel == null && error == null) {
        error = ClavigerException.of(Status.Code.UNAVAILABLE, "unreachable", String.join(", ", failures));
      }
      dialed.complete(null);
    }
  }

  /** Sets the channel, or returns why it could not. */
  private String connect() throws IOException, GeneralSecurityException, InterruptedException {
    isVerified = false;
    var candidate = buildChannel();
    try {
      var state = candidate.getState(true);
      while (state == ConnectivityState.IDLE || state == ConnectivityState.CONNECTING) {
        var changed = new CountDownLatch(1);
        candidate.notifyWhenStateChanged(state, changed::countDown);
        if (!changed.await(CONNECT_SECONDS_MAX, SECONDS)) {
          isDialTimeout = true;
          return "the handshake timed out";
        }
        state = candidate.getState(false);
      }

      if (state != ConnectivityState.READY) {
        // Only a call shows why a channel has failed.
        HealthGrpc.newBlockingStub(candidate).withDeadlineAfter(CONNECT_SECONDS_MAX, SECONDS).check(HealthCheckRequest.getDefaultInstance());
      }
      channel = candidate;
      return "";
    } catch (StatusRuntimeException failure) {
      return explain(failure);
    } finally {
      if (channel == null) {
        candidate.shutdownNow();
      }
    }
  }

  private ManagedChannel buildChannel() throws IOException, GeneralSecurityException {
    // gRPC's default provider, BoringSSL, cannot use Ed25519, which is the default of `claviger cert`.
    var tls = GrpcSslContexts.configure(SslContextBuilder.forClient(), SslProvider.JDK).protocols("TLSv1.3");
    tls.trustManager(trust(AdvancedTlsX509TrustManager.newBuilder()
        .setVerification(Verification.CERTIFICATE_ONLY_VERIFICATION).setSslSocketAndEnginePeerVerifier(this)));
    if (credentials.key != null) {
      var own = new AdvancedTlsX509KeyManager();
      own.updateIdentityCredentials(credentials.chain, credentials.key);
      tls.keyManager(own);
    }

    // gRPC refuses a host name with an underscore, as Compose makes them.
    var host = node.address.contains("_") ? InetAddress.getByAddress(remote.getAddress()) : remote;
    return NettyChannelBuilder.forAddress(new InetSocketAddress(host, node.port))
        .sslContext(tls.build()).disableRetry().maxInboundMessageSize(ANSWER_BYTES_MAX).intercept(node.settings.interceptors())
        .keepAliveTime(10, SECONDS).keepAliveTimeout(5, SECONDS).keepAliveWithoutCalls(true)
        .build();
  }

  private AdvancedTlsX509TrustManager trust(AdvancedTlsX509TrustManager.Builder builder) throws IOException, GeneralSecurityException {
    var manager = builder.build();
    manager.updateTrustCredentials(credentials.roots);
    return manager;
  }

  /** In TLS 1.3, a node refuses the caller's certificate with an alert after the caller has verified the node. */
  private String explain(StatusRuntimeException failure) {
    Throwable cause = failure;
    while (cause.getCause() != null && !(cause instanceof SSLException)) {
      cause = cause.getCause();
    }

    if (isVerified && credentials.key != null) {
      var own = credentials.chain[0];
      if (cause instanceof SSLException || own.getNotAfter().before(new Date())) {
        error = ClavigerException.of(Status.Code.UNAUTHENTICATED, "unauthenticated", String.format(
            "%s does not accept your certificate (%s): its issuer is %s, and it is valid from %s to %s%s", node.address, cause.getMessage(),
            own.getIssuerX500Principal(), own.getNotBefore().toInstant(), own.getNotAfter().toInstant(), node.settings.credentials().warning()));
      }
    } else if (cause instanceof SSLException) {
      String advice = isVerified ? "tokens work only at the port in `[tokens] grpc`" : "check the address and the configured CA";
      return "the TLS handshake failed (" + cause.getMessage() + "); " + advice;
    }
    return cause.toString();
  }

  /** The address proves nothing, because callers have certificates from the same CA. Only a token port may show a certificate without a URI. */
  @Override
  public void verifyPeerCertificate(X509Certificate[] chain, String authType, SSLEngine engine) throws CertificateException {
    var names = Objects.requireNonNullElse(chain[0].getSubjectAlternativeNames(), List.<List<?>>of());
    var uris = names.stream().filter(name -> name.get(0).equals(SAN_URI)).map(name -> name.get(1).toString()).toList();
    var uri = NODE_URI.matcher(uris.size() == 1 ? uris.get(0) : "");
    String domain = node.settings.domain();

    if (chain[0].getBasicConstraints() >= 0) {
      throw new CertificateException("its certificate is a CA certificate");
    } else if (uris.isEmpty() && credentials.key == null && domain == null && !node.address.contains("_")) {
      try {
        trust(AdvancedTlsX509TrustManager.newBuilder().setVerification(Verification.CERTIFICATE_AND_HOST_NAME_VERIFICATION))
            .checkServerTrusted(chain, authType, engine);
      } catch (IOException | GeneralSecurityException cause) {
        throw new CertificateException(cause.getMessage(), cause);
      }
    } else if (!uri.matches()) {
      throw new CertificateException("its certificate is not a node's");
    } else if (domain != null && !domain.equals(uri.group(1))) {
      throw new CertificateException("its certificate belongs to another trust domain");
    }
    isVerified = true;
  }

  @Override
  public void verifyPeerCertificate(X509Certificate[] chain, String authType, Socket socket) throws CertificateException {
    throw new CertificateException("Netty uses an SSLEngine, not a socket");
  }
}
