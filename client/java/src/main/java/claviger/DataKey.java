package claviger;

import java.util.Arrays;

/** A key to encrypt with in your own process. Store the ciphertext beside the data. {@code close} overwrites the plaintext array. */
public record DataKey(byte[] plaintext, byte[] ciphertext, int version) implements AutoCloseable {
  @Override
  public void close() {
    Arrays.fill(plaintext, (byte) 0);
  }
}
