package claviger;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import claviger.v1.Common.RetryPolicy;
import claviger.v1.CryptoOuterClass.SignVersionRequest;
import claviger.v1.CryptoOuterClass.SignWithOptionsRequest;
import claviger.v1.KeysGrpc;
import claviger.v1.KeysOuterClass.Algorithm;
import claviger.v1.KeysOuterClass.CreateKeyRequest;
import claviger.v1.KeysOuterClass.RotateKeyRequest;
import com.google.protobuf.Any;
import com.google.protobuf.ByteString;
import com.google.protobuf.BytesValue;
import com.google.rpc.ErrorInfo;
import com.google.rpc.Status;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.protobuf.StatusProto;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/** What needs no node. tests/libraries has the rest. */
class UnitTest {
  private static final byte[] SECRET = "in confidence".getBytes(UTF_8);

  @Test
  void itemsKeepWhatTheyWereGiven() {
    var buffer = SECRET.clone();
    var context = new HashMap<>(Map.of("id", "1"));
    var item = Item.of("k", buffer, context).withNewContext(context);
    var signItem = SignItem.of("k", buffer);

    Arrays.fill(buffer, (byte) 0);
    context.put("id", "2");

    assertArrayEquals(SECRET, item.data());
    assertArrayEquals(SECRET, signItem.data());
    assertEquals(Map.of("id", "1"), item.context());
    assertEquals(Map.of("id", "1"), item.newContext());
  }

  @Test
  void everyReleasedRpcHasItsRetryPolicy() throws Exception {
    var lines = Files.readAllLines(Path.of("../retry-policies.txt"));
    for (String line : lines.stream().filter(text -> !text.startsWith("#")).toList()) {
      String[] words = line.split("[/ ]+");
      var method = (MethodDescriptor<?, ?>) Class.forName("claviger.v1." + words[0] + "Grpc").getMethod("get" + words[1] + "Method").invoke(null);
      assertEquals("RETRY_POLICY_" + words[2], Rpc.choosePolicy(method, null).name(), line);
    }
  }

  @Test
  void twoNodesDoNotCreateAnRsaKeyAtOnce() {
    var request = CreateKeyRequest.newBuilder().setAlgorithm(Algorithm.ALGORITHM_RSA_SIGN_4096).build();
    assertEquals(RetryPolicy.RETRY_POLICY_SEQUENTIAL, Rpc.choosePolicy(KeysGrpc.getCreateKeyMethod(), request));
  }

  @Test
  void aChangeGetsOneRequestId() {
    var request = (RotateKeyRequest) Rpc.withRequestId(RotateKeyRequest.getDefaultInstance());
    assertEquals(16, request.getRequestId().size());
    assertSame(request, Rpc.withRequestId(request));
  }

  @Test
  void aWrappedReadKeepsItsHigherRevision() {
    var request = SignWithOptionsRequest.newBuilder().setRequest(SignVersionRequest.getDefaultInstance()).build();
    var changed = (SignWithOptionsRequest) Rpc.withMinRevision(Rpc.withMinRevision(request, 7), 3);
    assertEquals(7, changed.getRequest().getRead().getMinRevision());
  }

  @Test
  void wrongArgumentsThrowBeforeAnythingIsSent() {
    // Without a cluster, any attempt to send would throw NullPointerException.
    var client = new ClavigerClient(null, new Requests("default"), null, new Metadata());
    List<Executable> calls = List.of(
        () -> client.encrypt("k", SECRET, Map.of("id", "\ud800")),
        () -> client.decrypt("k", SECRET, Map.of(), -1),
        () -> client.encryptBatch(List.of(Item.of("k", SECRET, Map.of()), Item.of("k", SECRET, Map.of()).withDestination("other"))),
        () -> client.encryptBatch(List.of(Item.of("k", SECRET, Map.of()).withVersion(1))),
        () -> client.generateDataKey("k", 0, Map.of()),
        () -> client.signJwt("k", Map.of("exp", Double.NaN)),
        () -> client.signJwt("k", Map.of("user", new Object())),
        () -> client.signJwt("k", Map.of(), Map.of("alg", "none")),
        () -> client.rotateKey("k", new byte[3]),
        () -> client.destroyKey("k", new byte[3]),
        () -> client.withTimeout(Duration.ZERO),
        () -> client.withRequestId("two\nlines"));
    calls.forEach(call -> assertThrows(IllegalArgumentException.class, call));

    assertEquals("the data is null", assertThrows(NullPointerException.class, () -> client.encrypt("k", null, Map.of())).getMessage());
    var nullValue = Collections.<String, String>singletonMap("id", null);
    assertEquals("a name or a value is null", assertThrows(NullPointerException.class, () -> client.encrypt("k", SECRET, nullValue)).getMessage());
  }

  @Test
  void toStringShowsNoSecret() {
    for (var value : List.of(Item.of("k", SECRET, Map.of()), SignItem.of("k", SECRET), new DataKey(SECRET, new byte[0], 1), Result.of(SECRET))) {
      assertFalse(value.toString().contains("confidence") || value.toString().contains(Arrays.toString(SECRET)), value.getClass().getName());
    }
  }

  @Test
  void claimsBecomeJson() {
    assertEquals("[\"<é\\\"\",7,true,900,{\"a\":null}]",
        Jwt.toJson(List.of("<é\"", 7L, true, Instant.ofEpochSecond(900), Collections.singletonMap("a", null))).toString());
  }

  @Test
  void anErrorHasItsDetailAndMetadata() {
    var info = ErrorInfo.newBuilder().setReason("unapproved").putMetadata("detail", "exact").putMetadata("approval_request", "4").build();
    var status = Status.newBuilder().setCode(io.grpc.Status.Code.FAILED_PRECONDITION.value()).addDetails(Any.pack(info)).build();
    var error = ClavigerException.from(StatusProto.toStatusRuntimeException(status));

    assertEquals(RefusedException.class, error.getClass());
    assertEquals(List.of("unapproved", "exact", "4"), List.of(error.reason(), error.detail(), error.metadata().get("approval_request")));
  }

  @Test
  void anOversizedItemFailsAlone() {
    var items = new ArrayList<>(Collections.nCopies(150, BytesValue.getDefaultInstance()));
    items.add(120, BytesValue.of(ByteString.copyFrom(new byte[4 << 20])));
    var results = Batches.send(items, part -> Collections.nCopies(part.size(), Result.of(part.size())));

    assertEquals(List.of(100, 20, 30), List.of(results.get(0).get(), results.get(119).get(), results.get(150).get()));
    assertEquals("too_long", results.get(120).error().orElseThrow().reason());
  }

  @Test
  void aFailedDecryptionLeavesTheOldFile(@TempDir Path folder) throws IOException {
    var file = Files.write(folder.resolve("file"), SECRET);
    assertThrows(RefusedException.class, () -> Streams.transformFile(file, file, (source, destination) -> {
      destination.write(1);
      return Streams.readHeaderOrMessage(source).size();
    }));

    assertArrayEquals(SECRET, Files.readAllBytes(file));
    assertArrayEquals(new String[] {"file"}, folder.toFile().list());
  }
}
