package claviger;

import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Objects;

/** A plaintext or a ciphertext with its key. Only re-encryption takes {@code destination} and {@code newContext}, which may be null. */
public record Item(String key, byte[] data, Map<String, String> context, String destination, Map<String, String> newContext, int version) {
  public Item {
    Objects.requireNonNull(key, "the key's name is null");
    Requests.checkVersion(version);

    // A loop that builds a batch may reuse its buffer and its map.
    data = Objects.requireNonNull(data, "the data is null").clone();
    context = copy(Objects.requireNonNull(context, "the context is null; pass Map.of() for none"));
    newContext = newContext == null ? null : copy(newContext);
  }

  /** Unlike {@code Map.copyOf}, this leaves a null value to the check that has a message for it. */
  private static Map<String, String> copy(Map<String, String> pairs) {
    return Collections.unmodifiableMap(new LinkedHashMap<>(pairs));
  }

  public static Item of(String key, byte[] data, Map<String, String> context) {
    return new Item(key, data, context, null, null, 0);
  }

  /** Names the version that made a ciphertext. Only RSA and Transit keys need it. */
  public Item withVersion(int number) {
    return new Item(key, data, context, destination, newContext, number);
  }

  public Item withDestination(String otherKey) {
    return new Item(key, data, context, Objects.requireNonNull(otherKey, "the destination is null"), newContext, version);
  }

  public Item withNewContext(Map<String, String> otherContext) {
    return new Item(key, data, context, destination, Objects.requireNonNull(otherContext, "the new context is null"), version);
  }
}
