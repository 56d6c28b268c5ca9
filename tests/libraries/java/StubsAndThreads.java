// Uses what the driver does not: generated stubs, many threads, an interrupt, and a closed client. test_java.py checks the output.

import claviger.ClavigerClient;
import claviger.ConfigException;
import claviger.v1.CryptoGrpc;
import claviger.v1.CryptoOuterClass.EncryptRequest;
import claviger.v1.CryptoOuterClass.PipelineRequest;
import java.util.Arrays;
import java.util.Collections;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.Executors;

public final class StubsAndThreads {
  private StubsAndThreads() {}

  public static void main(String[] args) throws Exception {
    String key = args[0];
    var client = ClavigerClient.fromEnvironment();
    var request = EncryptRequest.newBuilder().setName(key).build();
    System.out.println("future: " + CryptoGrpc.newFutureStub(client.channel()).encrypt(request).get().getVersion());

    var pipeline = CryptoGrpc.newBlockingV2Stub(client.channel()).pipeline();
    pipeline.write(PipelineRequest.newBuilder().setEncrypt(request).build());
    System.out.println("pipeline: " + pipeline.read().getEncrypt().getVersion());
    pipeline.halfClose();

    Callable<Boolean> roundTrip = () -> {
      byte[] plaintext = client.randomBytes(16);
      return Arrays.equals(plaintext, client.decrypt(key, client.encrypt(key, plaintext, Map.of()).ciphertext(), Map.of()));
    };
    var threads = Executors.newFixedThreadPool(16);
    var outcomes = threads.invokeAll(Collections.nCopies(400, roundTrip));
    threads.shutdown();
    int successes = 0;
    for (var outcome : outcomes) {
      successes += outcome.get() ? 1 : 0;
    }
    System.out.println("round trips: " + successes);

    try {
      Thread.currentThread().interrupt();
      client.getKey(key);
    } catch (CancellationException expected) {
      System.out.println("interrupted: " + Thread.interrupted());
    }

    try {
      client.close();
      client.getKey(key);
    } catch (ConfigException expected) {
      System.out.println("closed: " + expected.reason());
    }
  }
}
