// Compares the rate of encryptions through the Java library and through the bare stub. ../README.md describes the output.

import static java.util.concurrent.TimeUnit.SECONDS;

import claviger.ClavigerClient;
import claviger.Item;
import claviger.v1.Common.ContextPair;
import claviger.v1.CryptoGrpc;
import claviger.v1.CryptoOuterClass.BatchEncryptRequest;
import claviger.v1.CryptoOuterClass.EncryptRequest;
import com.google.gson.Gson;
import com.google.protobuf.ByteString;
import io.grpc.Grpc;
import io.grpc.TlsChannelCredentials;
import java.io.File;
import java.io.IOException;
import java.util.Arrays;
import java.util.Map;
import java.util.stream.Stream;

public final class Bench {
  private static final String KEY = "tenants/default/keys/bench";
  private static final byte[] PLAINTEXT = new byte[256];
  private static final int BATCH_ITEMS = 100;
  private static final int TURNS = Integer.getInteger("turns", 101);
  private static final double AIM = 0.9;

  private Bench() {}

  public static void main(String[] args) throws IOException {
    // Both sides must ask the same node, because a follower answers later than the leader.
    String address = System.getenv("CLAVIGER_ADDR").split("[,;]")[0];
    var credentials = TlsChannelCredentials.newBuilder().trustManager(new File(System.getenv("CLAVIGER_CA")))
        .keyManager(new File(System.getenv("CLAVIGER_CERT")), new File(System.getenv("CLAVIGER_KEY_FILE"))).build();
    var channel = Grpc.newChannelBuilder(address, credentials).build();
    var stub = CryptoGrpc.newBlockingStub(channel);

    try (var client = ClavigerClient.builder().environment(System.getenv()).addresses(address).build()) {
      compare("Java: encryptions against the bare stub", 100,
          () -> client.encrypt(KEY, PLAINTEXT, Map.of("row", "7")),
          () -> stub.withDeadlineAfter(10, SECONDS).encrypt(newRequest()).getCiphertext().toByteArray());
      compare("Java: batches against the bare stub", 10,
          () -> client.encryptBatch(Stream.generate(() -> Item.of(KEY, PLAINTEXT, Map.of("row", "7"))).limit(BATCH_ITEMS).toList()),
          () -> {
            var batch = BatchEncryptRequest.newBuilder().addAllRequests(Stream.generate(Bench::newRequest).limit(BATCH_ITEMS).toList());
            var results = stub.withDeadlineAfter(10, SECONDS).batchEncrypt(batch.build()).getResultsList();
            results.forEach(result -> result.getResponse().getCiphertext().toByteArray());
          });
    } finally {
      channel.shutdownNow();
    }
  }

  private static EncryptRequest newRequest() {
    var context = ContextPair.newBuilder().setName("row").setValue("7");
    return EncryptRequest.newBuilder().setName(KEY).setPlaintext(ByteString.copyFrom(PLAINTEXT)).addContext(context).build();
  }

  /** Prints the median ratio of short turns, so that both sides meet the same load of the machine. The first half warms up the JVM. */
  private static void compare(String name, int callsPerTurn, Runnable library, Runnable bare) {
    var ratios = new double[2 * TURNS];
    Arrays.setAll(ratios, turn -> measureNanos(bare, callsPerTurn) / measureNanos(library, callsPerTurn));
    Arrays.sort(ratios, TURNS, ratios.length);
    System.out.println(new Gson().toJson(Map.of("name", name, "measured", ratios[TURNS + TURNS / 2], "aim", AIM, "at_most", false)));
  }

  private static double measureNanos(Runnable call, int count) {
    long began = System.nanoTime();
    for (int done = 0; done < count; done++) {
      call.run();
    }
    return System.nanoTime() - began;
  }
}
