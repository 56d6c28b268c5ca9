package claviger;

import java.util.Map;
import java.util.Objects;

/** A plaintext or a ciphertext with its key. Only re-encryption takes {@code destination} and {@code newContext}, which may be null. */
public record Item(String key, byte[] data, Map<String, String> context, String destination, Map<String, String> newContext) {
  public Item {
    Objects.requireNonNull(key, "the key's name is null");
    Objects.requireNonNull(data, "the data is null");
    Objects.requireNonNull(context, "the context is null; pass Map.of() for none");
  }

  public static Item of(String key, byte[] data, Map<String, String> context) {
    return new Item(key, data, context, null, null);
  }

  public Item withDestination(String otherKey) {
    return new Item(key, data, context, Objects.requireNonNull(otherKey, "the destination is null"), newContext);
  }

  public Item withNewContext(Map<String, String> otherContext) {
    return new Item(key, data, context, destination, Objects.requireNonNull(otherContext, "the new context is null"));
  }
}
