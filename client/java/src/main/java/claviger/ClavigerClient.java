package claviger;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import claviger.v1.CryptoGrpc;
import claviger.v1.CryptoOuterClass;
import claviger.v1.KeysGrpc;
import claviger.v1.KeysOuterClass;
import claviger.v1.KeysOuterClass.Algorithm;
import claviger.v1.KeysOuterClass.CreateKeyRequest;
import claviger.v1.KeysOuterClass.Key;
import com.google.protobuf.ByteString;
import com.google.protobuf.Message;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.locks.LockSupport;
import javax.crypto.Cipher;

/**
 * A client of one cluster. It is thread-safe: create one, and share it. Calls throw {@link ClavigerException}.
 *
 * <p>A key's name is {@code tenants/TENANT/keys/KEY}, or only {@code KEY} for the configured tenant. A context is authenticated but not stored,
 * so decryption needs the same pairs. Version 0 means the primary version.
 */
public final class ClavigerClient implements AutoCloseable {
  private static final Metadata.Key<String> REQUEST_ID = Metadata.Key.of("x-request-id", Metadata.ASCII_STRING_MARSHALLER);
  private static final int RANDOM_BYTES_MAX = 1024;
  private static final int PAGE_KEYS = 256;
  /** With less time left, a further call might end with the deadline instead of the node's reason. */
  private static final long ROTATION_MILLIS_LEFT_MIN = 1500;
  private static final long ROTATION_PAUSE_NANOS = MILLISECONDS.toNanos(250);

  private final Cluster cluster;
  private final Requests requests;
  /** Null unless this is a view with a timeout of its own. */
  private final Duration timeout;
  private final Metadata headers;

  ClavigerClient(Cluster cluster, Requests requests, Duration timeout, Metadata headers) {
    this.cluster = cluster;
    this.requests = requests;
    this.timeout = timeout;
    this.headers = headers;
  }

  public static ClavigerBuilder builder() {
    return new ClavigerBuilder();
  }

  public static ClavigerClient fromEnvironment() {
    return builder().environment(System.getenv()).build();
  }

  /** Returns a view in which this timeout limits each method, with all of its requests. Closing the view closes the client. */
  public ClavigerClient withTimeout(Duration limit) {
    return new ClavigerClient(cluster, requests, ClavigerBuilder.checkTimeout(limit), headers);
  }

  /** Returns a view whose calls have this label in the audit log. Closing the view closes the client. */
  public ClavigerClient withRequestId(String id) {
    Requests.check(id.matches("[ -~]{1,64}"), "a request ID has 1 to 64 printable ASCII characters");
    var labeled = new Metadata();
    labeled.put(REQUEST_ID, id.strip());
    return new ClavigerClient(cluster, requests, timeout, labeled);
  }

  /** Returns the newest revision in any answer to this client. */
  public long revision() {
    return cluster.floor.newestSeen();
  }

  /** Makes every later answer reflect at least this revision, which another program has seen. */
  public void atLeast(long revision) {
    Requests.check(revision >= 0, "a revision cannot be negative");
    cluster.floor.require(revision);
  }

  /** Returns a channel for the stubs in {@code claviger.v1}. Their unary calls get this client's failover, request IDs and revisions. */
  public Channel channel() {
    return new Channel() {
      @Override
      public <Q, R> ClientCall<Q, R> newCall(MethodDescriptor<Q, R> method, CallOptions options) {
        boolean hasOwnDeadline = options.getDeadline() != null || timeout == null;
        return new StubCall<>(cluster, method, hasOwnDeadline ? options : options.withDeadline(start().getDeadline()), headers);
      }

      @Override
      public String authority() {
        return "claviger";
      }
    };
  }

  /** Encrypts up to 64 KiB. */
  public Encrypted encrypt(String key, byte[] plaintext, Map<String, String> context) {
    var response = call(CryptoGrpc.getEncryptMethod(), requests.encrypt(Item.of(key, plaintext, context)), start());
    return new Encrypted(response.getCiphertext().toByteArray(), response.getVersion());
  }

  public byte[] decrypt(String key, byte[] ciphertext, Map<String, String> context) {
    return decrypt(key, ciphertext, context, 0);
  }

  /** Only RSA and Transit keys need a version, because their ciphertexts do not name it. */
  public byte[] decrypt(String key, byte[] ciphertext, Map<String, String> context, int version) {
    var request = requests.decrypt(Item.of(key, ciphertext, context).withVersion(version));
    return call(CryptoGrpc.getDecryptMethod(), request, start()).getPlaintext().toByteArray();
  }

  /** Encrypts again, under the primary version of the item's key or destination. The plaintext stays in the node. */
  public Encrypted reEncrypt(Item item) {
    var response = call(CryptoGrpc.getReEncryptMethod(), requests.reEncrypt(item), start());
    return new Encrypted(response.getCiphertext().toByteArray(), response.getVersion());
  }

  /** Encrypts any number of items. The results have the order of the items, and each item can fail on its own. */
  public List<Result<Encrypted>> encryptBatch(List<Item> items) {
    var options = start();
    return Batches.send(items.stream().map(requests::encrypt).toList(), part -> {
      var request = CryptoOuterClass.BatchEncryptRequest.newBuilder().addAllRequests(part).build();
      return call(CryptoGrpc.getBatchEncryptMethod(), request, options).getResultsList().stream().map(result -> result.hasResponse()
          ? Result.of(new Encrypted(result.getResponse().getCiphertext().toByteArray(), result.getResponse().getVersion()))
          : Batches.<Encrypted>failure(result.getError())).toList();
    });
  }

  public List<Result<byte[]>> decryptBatch(List<Item> items) {
    var options = start();
    return Batches.send(items.stream().map(requests::decrypt).toList(), part -> {
      var request = CryptoOuterClass.BatchDecryptRequest.newBuilder().addAllRequests(part).build();
      return call(CryptoGrpc.getBatchDecryptMethod(), request, options).getResultsList().stream().map(result -> result.hasResponse()
          ? Result.of(result.getResponse().getPlaintext().toByteArray())
          : Batches.<byte[]>failure(result.getError())).toList();
    });
  }

  public List<Result<Encrypted>> reEncryptBatch(List<Item> items) {
    var options = start();
    return Batches.send(items.stream().map(requests::reEncrypt).toList(), part -> {
      var request = CryptoOuterClass.BatchReEncryptRequest.newBuilder().addAllRequests(part).build();
      return call(CryptoGrpc.getBatchReEncryptMethod(), request, options).getResultsList().stream().map(result -> result.hasResponse()
          ? Result.of(new Encrypted(result.getResponse().getCiphertext().toByteArray(), result.getResponse().getVersion()))
          : Batches.<Encrypted>failure(result.getError())).toList();
    });
  }

  /** Makes a data key of 16 to 1,024 bytes. {@code decrypt} opens its ciphertext. */
  public DataKey generateDataKey(String key, int length, Map<String, String> context) {
    Requests.check(length >= 16 && length <= RANDOM_BYTES_MAX, "a data key has 16 to 1,024 bytes");
    var request = CryptoOuterClass.GenerateDataKeyRequest.newBuilder()
        .setName(requests.keyName(key)).setLengthBytes(length).addAllContext(Requests.pairs(context));
    var response = call(CryptoGrpc.getGenerateDataKeyMethod(), request.build(), start());
    return new DataKey(response.getPlaintext().toByteArray(), response.getCiphertext().toByteArray(), response.getVersion());
  }

  public byte[] randomBytes(int length) {
    Requests.check(length >= 1 && length <= RANDOM_BYTES_MAX, "a node returns 1 to 1,024 random bytes");
    var request = CryptoOuterClass.GenerateRandomBytesRequest.newBuilder().setLengthBytes(length).build();
    return call(CryptoGrpc.getGenerateRandomBytesMethod(), request, start()).getData().toByteArray();
  }

  /** Signs up to 64 KiB, or computes their HMAC. */
  public Signed sign(String key, byte[] data) {
    return sign(SignItem.of(key, data));
  }

  public Signed sign(SignItem item) {
    return toSigned(call(CryptoGrpc.getSignVersionMethod(), requests.sign(item), start()));
  }

  public List<Result<Signed>> signBatch(List<SignItem> items) {
    var options = start();
    return Batches.send(items.stream().map(requests::sign).toList(), part -> {
      var request = CryptoOuterClass.BatchSignRequest.newBuilder().addAllRequests(part).build();
      return call(CryptoGrpc.getBatchSignMethod(), request, options).getResultsList().stream()
          .map(result -> result.hasResponse() ? Result.of(toSigned(result.getResponse())) : Batches.<Signed>failure(result.getError())).toList();
    });
  }

  /** Throws {@link RefusedException} with the reason {@code bad_signature} unless the item's version made this signature or HMAC. */
  public void verify(SignItem item, byte[] signature) {
    Requests.check(!item.isJws(), "verify takes ECDSA signatures in DER; verify a JWT with publicKeySet");
    var request = CryptoOuterClass.VerifyRequest.newBuilder()
        .setName(requests.keyName(item.key())).setVersion(item.version()).setSignature(ByteString.copyFrom(signature));
    var data = ByteString.copyFrom(item.data());
    call(CryptoGrpc.getVerifyMethod(), (item.isDigest() ? request.setDigest(data) : request.setData(data)).build(), start());
  }

  /** Returns a JWT with exactly these claims. An {@code Instant} becomes seconds since 1970. */
  public String signJwt(String key, Map<String, ?> claims) {
    return signJwt(key, claims, Map.of());
  }

  /** Also adds fields to the JWT's header, such as {@code typ}. The value null leaves a field out. */
  public String signJwt(String key, Map<String, ?> claims, Map<String, ?> extraHeaders) {
    Map<String, Object> fields = new LinkedHashMap<>(Map.of("typ", "JWT"));
    fields.putAll(extraHeaders);
    Requests.check(List.of("alg", "kid", "b64").stream().noneMatch(fields::containsKey), "the JWT headers alg, kid and b64 cannot be set");
    fields.values().removeIf(Objects::isNull);
    var header = Jwt.toJson(fields).getAsJsonObject();
    String payload = Jwt.encode(Jwt.toJson(Objects.requireNonNull(claims, "the claims are null")));

    var options = start();
    var keySet = getKeySet(key, options);
    String kid = requests.keyName(key) + "/versions/" + keySet.getPrimaryVersion();
    header.addProperty("alg", Jwt.findAlgorithm(keySet.getJwks(), kid));
    header.addProperty("kid", kid);

    String data = Jwt.encode(header) + "." + payload;
    var item = SignItem.of(key, data.getBytes(US_ASCII)).withVersion(keySet.getPrimaryVersion()).asJws();
    return data + "." + Jwt.encode(call(CryptoGrpc.getSignVersionMethod(), requests.sign(item), options).getSignature().toByteArray());
  }

  /** Returns the public key of a version, in PEM. */
  public String publicKey(String key, int version) {
    var request = KeysOuterClass.GetPublicKeyRequest.newBuilder().setName(requests.keyName(key)).setVersion(Requests.checkVersion(version));
    return call(KeysGrpc.getGetPublicKeyMethod(), request.build(), start()).getPem();
  }

  /** Returns the public keys of the newest 16 versions that verify, as a JWK Set in JSON. */
  public String publicKeySet(String key) {
    return getKeySet(key, start()).getJwks();
  }

  /** Creates an AES-256-GCM key. */
  public Key createKey(String key) {
    return createKey(key, Algorithm.ALGORITHM_AES_256_GCM);
  }

  public Key createKey(String key, Algorithm algorithm) {
    return createKey(CreateKeyRequest.newBuilder().setName(key).setAlgorithm(algorithm).build());
  }

  /** Creates a key with labels, a rotation period, or your own request ID. The name may be short. */
  public Key createKey(CreateKeyRequest request) {
    return call(KeysGrpc.getCreateKeyMethod(), request.toBuilder().setName(requests.keyName(request.getName())).build(), start()).getKey();
  }

  public Key getKey(String key) {
    return call(KeysGrpc.getGetKeyMethod(), KeysOuterClass.GetKeyRequest.newBuilder().setName(requests.keyName(key)).build(), start()).getKey();
  }

  public List<Key> listKeys() {
    return listKeys(requests.tenant());
  }

  /** Returns all keys of a tenant that the caller may see. */
  public List<Key> listKeys(String tenant) {
    var options = start();
    var request = KeysOuterClass.ListKeysRequest.newBuilder().setParent(Requests.tenantName(tenant)).setPageSize(PAGE_KEYS);
    var keys = new ArrayList<Key>();
    do {
      var page = call(KeysGrpc.getListKeysMethod(), request.build(), options);
      keys.addAll(page.getKeysList());
      request.setPageToken(page.getNextPageToken());
    } while (!request.getPageToken().isEmpty());
    return keys;
  }

  /** Adds a primary version. Under the rule {@code rotate_after_backup}, it waits for a backup, or fails with {@code rotation_waiting}. */
  public Key rotateKey(String key) {
    return rotateKey(key, Rpc.newRequestId());
  }

  /** If you repeat the call with the same request ID of 16 bytes, the cluster rotates the key only once. */
  public Key rotateKey(String key, byte[] requestId) {
    var request = KeysOuterClass.RotateKeyRequest.newBuilder().setName(requests.keyName(key)).setRequestId(Requests.requestId(requestId)).build();
    var options = withTimeout(timeout == null ? cluster.settings.timeout() : timeout).start();

    // One node gets only a part of the deadline, and a backup may take longer.
    while (true) {
      try {
        return call(KeysGrpc.getRotateKeyMethod(), request, options).getKey();
      } catch (RefusedException error) {
        if (!error.reason().equals("rotation_waiting") || options.getDeadline().timeRemaining(MILLISECONDS) < ROTATION_MILLIS_LEFT_MIN) {
          throw error;
        }
      }
      LockSupport.parkNanos(ROTATION_PAUSE_NANOS);
    }
  }

  /** Schedules all versions for destruction. An administrator can restore them until the key's waiting period ends. */
  public Key destroyKey(String key) {
    return destroyKey(key, Rpc.newRequestId());
  }

  /** If you repeat the call with the same request ID of 16 bytes, it succeeds again and changes nothing. */
  public Key destroyKey(String key, byte[] requestId) {
    var request = KeysOuterClass.DestroyKeyVersionRequest.newBuilder().setName(requests.keyName(key)).setAllVersions(true);
    return call(KeysGrpc.getDestroyKeyVersionMethod(), request.setRequestId(Requests.requestId(requestId)).build(), start()).getKey();
  }

  /** Encrypts data of any size in this process, and returns the key's version. It closes neither stream. */
  public int encryptStream(String key, InputStream source, OutputStream destination, Map<String, String> context) throws IOException {
    Objects.requireNonNull(source, "the source is null");
    Objects.requireNonNull(destination, "the destination is null");
    var request = CryptoOuterClass.GenerateFileKeyRequest.newBuilder().setName(requests.keyName(key)).addAllContext(Requests.pairs(context));
    var fileKey = call(CryptoGrpc.getGenerateFileKeyMethod(), request.build(), start());

    var cipher = new Streams(fileKey.getHeader(), fileKey.getMessageKey(), fileKey.getAssociatedData());
    destination.write(fileKey.getHeader().toByteArray());
    cipher.copy(Cipher.ENCRYPT_MODE, source, destination);
    return fileKey.getVersion();
  }

  /** Decrypts the output of {@code encryptStream} or {@code encrypt}. Do not use the output before the call returns: its end may be missing. */
  public int decryptStream(String key, InputStream source, OutputStream destination, Map<String, String> context) throws IOException {
    Objects.requireNonNull(destination, "the destination is null");
    var request = CryptoOuterClass.OpenMessageKeyRequest.newBuilder().setName(requests.keyName(key)).addAllContext(Requests.pairs(context));
    var header = Streams.readHeaderOrMessage(source);

    // `claviger encrypt` writes a single message for a file of up to 64 KiB.
    if (header.size() > Streams.HEADER_BYTES) {
      var message = call(CryptoGrpc.getDecryptMethod(), requests.decrypt(Item.of(key, header.toByteArray(), context)), start());
      destination.write(message.getPlaintext().toByteArray());
      destination.flush();
      return message.getVersion();
    }
    var fileKey = call(CryptoGrpc.getOpenMessageKeyMethod(), request.setHeader(header).build(), start());
    new Streams(header, fileKey.getMessageKey(), fileKey.getAssociatedData()).copy(Cipher.DECRYPT_MODE, source, destination);
    return fileKey.getVersion();
  }

  /** Creates or replaces the destination only if all went well. */
  public int encryptFile(String key, Path source, Path destination, Map<String, String> context) throws IOException {
    return Streams.transformFile(source, destination, (input, output) -> encryptStream(key, input, output, context));
  }

  /** Creates or replaces the destination only if the whole file is authentic. */
  public int decryptFile(String key, Path source, Path destination, Map<String, String> context) throws IOException {
    return Streams.transformFile(source, destination, (input, output) -> decryptStream(key, input, output, context));
  }

  /** Closes the connections. Calls in flight fail. */
  @Override
  public void close() {
    cluster.close();
  }

  private KeysOuterClass.GetPublicKeySetResponse getKeySet(String key, CallOptions options) {
    var request = KeysOuterClass.GetPublicKeySetRequest.newBuilder().setName(requests.keyName(key)).build();
    return call(KeysGrpc.getGetPublicKeySetMethod(), request, options);
  }

  private static Signed toSigned(CryptoOuterClass.SignResponse response) {
    return new Signed(response.getSignature().toByteArray(), response.getVersion());
  }

  /** Starts the timeout of a view. All requests of one method share the result. */
  private CallOptions start() {
    return timeout == null ? CallOptions.DEFAULT : CallOptions.DEFAULT.withDeadlineAfter(timeout.toNanos(), NANOSECONDS);
  }

  @SuppressWarnings("unchecked")
  private <Q extends Message, R> R call(MethodDescriptor<Q, R> method, Q request, CallOptions options) {
    return (R) cluster.call(method, request, headers, options).response;
  }
}
