package claviger;

import java.util.Objects;

/** Data to sign or verify, with its key. Version 0 means the primary version. */
public record SignItem(String key, byte[] data, int version, boolean isDigest, boolean isJws) {
  public SignItem {
    Objects.requireNonNull(key, "the key's name is null");
    data = Objects.requireNonNull(data, "the data is null").clone();
    Requests.checkVersion(version);
  }

  public static SignItem of(String key, byte[] data) {
    return new SignItem(key, data, 0, false, false);
  }

  public SignItem withVersion(int number) {
    return new SignItem(key, data, number, isDigest, isJws);
  }

  /** Says that the data is already hashed. This works with ECDSA and RSA keys. */
  public SignItem asDigest() {
    return new SignItem(key, data, version, true, isJws);
  }

  /** Asks for an ECDSA signature as r and s, as in a JWT, instead of DER. */
  public SignItem asJws() {
    return new SignItem(key, data, version, isDigest, true);
  }
}
