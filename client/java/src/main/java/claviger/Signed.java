package claviger;

/** A signature or an HMAC. Store the version beside it, because verification needs it after a rotation. */
public record Signed(byte[] signature, int version) {}
