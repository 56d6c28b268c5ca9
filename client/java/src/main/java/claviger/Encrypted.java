package claviger;

/** A ciphertext, and the key version that made it. The ciphertext names its version, so you need not store that number. */
public record Encrypted(byte[] ciphertext, int version) {}
