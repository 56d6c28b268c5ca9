package claviger;

import io.grpc.ClientInterceptor;
import io.grpc.Metadata;
import java.nio.file.InvalidPathException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;

/** Configures a client. It needs addresses, a CA file, and either a certificate or a token file. */
public final class ClavigerBuilder {
  private static final Duration TIMEOUT_MAX = Duration.ofMinutes(10);

  private final List<ClientInterceptor> interceptors = new ArrayList<>();
  private String addresses = "";
  private String tenant = "default";
  private String domain;
  private Path caFile;
  private Path certificateFile;
  private Path keyFile;
  private Path tokenFile;
  private Duration timeout = Duration.ofSeconds(10);

  ClavigerBuilder() {}

  /** Takes the {@code CLAVIGER_*} variables that are set, for example from {@code System.getenv()}. */
  public ClavigerBuilder environment(Map<String, String> variables) {
    addresses = read(variables, "CLAVIGER_ADDR").orElse(addresses);
    tenant = read(variables, "CLAVIGER_TENANT").orElse(tenant);
    caFile = readPath(variables, "CLAVIGER_CA").orElse(caFile);
    certificateFile = readPath(variables, "CLAVIGER_CERT").orElse(certificateFile);
    keyFile = readPath(variables, "CLAVIGER_KEY_FILE").orElse(keyFile);
    tokenFile = readPath(variables, "CLAVIGER_TOKEN_FILE").orElse(tokenFile);
    try {
      return timeout(read(variables, "CLAVIGER_DEADLINE_MS").map(Long::parseLong).map(Duration::ofMillis).orElse(timeout));
    } catch (IllegalArgumentException invalid) {
      throw new ConfigException("CLAVIGER_DEADLINE_MS must be 1 to " + TIMEOUT_MAX.toMillis() + " milliseconds");
    }
  }

  /** Lists the nodes as {@code host:port,host:port}. Far nodes follow a semicolon. */
  public ClavigerBuilder addresses(String list) {
    addresses = Objects.requireNonNull(list);
    return this;
  }

  public ClavigerBuilder caFile(Path file) {
    caFile = Objects.requireNonNull(file);
    return this;
  }

  /** The files are in PEM, and may be the same file. Intermediates follow the program's certificate. */
  public ClavigerBuilder certificate(Path certificate, Path privateKey) {
    certificateFile = Objects.requireNonNull(certificate);
    keyFile = Objects.requireNonNull(privateKey);
    return this;
  }

  /** The addresses must then name the token ports. */
  public ClavigerBuilder tokenFile(Path file) {
    tokenFile = Objects.requireNonNull(file);
    return this;
  }

  /** Sets the tenant of short key names. */
  public ClavigerBuilder tenant(String name) {
    tenant = Objects.requireNonNull(name);
    return this;
  }

  /** Accepts only nodes of this trust domain. */
  public ClavigerBuilder domain(String name) {
    domain = Objects.requireNonNull(name);
    return this;
  }

  /** Limits each request with its retries. The default is 10 s. */
  public ClavigerBuilder timeout(Duration limit) {
    timeout = checkTimeout(limit);
    return this;
  }

  /** Adds an interceptor, for example for tracing. It sees each attempt of a call, and its listener must not block. */
  public ClavigerBuilder interceptor(ClientInterceptor interceptor) {
    interceptors.add(Objects.requireNonNull(interceptor));
    return this;
  }

  /** Reads the files, but does not connect yet. */
  public ClavigerClient build() {
    if (caFile == null) {
      throw new ConfigException("the nodes' CA is missing; set CLAVIGER_CA or the builder's caFile");
    }
    if (tokenFile == null ? certificateFile == null || keyFile == null : certificateFile != null || keyFile != null) {
      throw new ConfigException("the client needs either CLAVIGER_CERT with CLAVIGER_KEY_FILE, or CLAVIGER_TOKEN_FILE, but not both");
    }

    // The client reads the files again later, and must not see later changes of this builder.
    Path ca = caFile;
    Path certificate = certificateFile;
    Path key = keyFile;
    Path token = tokenFile;
    var credentials = new Reloading<>(token == null ? List.of(ca, certificate, key) : List.of(ca), () -> new Credentials(ca, certificate, key));
    var tokens = token == null ? null : new Reloading<>(List.of(token), () -> Credentials.readToken(token));
    var cluster = new Cluster(addresses, new Settings(credentials, tokens, domain, timeout, List.copyOf(interceptors)));
    return new ClavigerClient(cluster, new Requests(tenant), null, new Metadata());
  }

  static Duration checkTimeout(Duration limit) {
    Requests.check(!limit.isNegative() && !limit.isZero() && limit.compareTo(TIMEOUT_MAX) <= 0, "a timeout must be positive, up to 10 minutes");
    return limit;
  }

  private static Optional<String> read(Map<String, String> variables, String name) {
    return Optional.ofNullable(variables.get(name)).filter(value -> !value.isEmpty());
  }

  private static Optional<Path> readPath(Map<String, String> variables, String name) {
    try {
      return read(variables, name).map(path -> Path.of(path.startsWith("~/") ? System.getProperty("user.home") + path.substring(1) : path));
    } catch (InvalidPathException secretCause) {
      throw new ConfigException(name + " is not a file's name");
    }
  }
}
