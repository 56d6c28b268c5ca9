package claviger;

import claviger.v1.Common.ContextPair;
import claviger.v1.Common.EncryptionContext;
import claviger.v1.CryptoOuterClass.DecryptRequest;
import claviger.v1.CryptoOuterClass.EncryptRequest;
import claviger.v1.CryptoOuterClass.ReEncryptRequest;
import claviger.v1.CryptoOuterClass.SignVersionRequest;
import claviger.v1.CryptoOuterClass.SignatureFormat;
import com.google.protobuf.ByteString;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;

/** Checks arguments, and turns them into requests. Short key names belong to {@code tenant}. */
record Requests(String tenant) {
  static String tenantName(String tenant) {
    return tenant.startsWith("tenants/") ? tenant : "tenants/" + tenant;
  }

  String keyName(String key) {
    return Objects.requireNonNull(key, "the key's name is null").contains("/") ? key : tenantName(tenant) + "/keys/" + key;
  }

  EncryptRequest encrypt(Item item) {
    checkNoDestination(item);
    check(item.version() == 0, "encryption takes no version: it uses the primary one");
    return EncryptRequest.newBuilder()
        .setName(keyName(item.key())).setPlaintext(ByteString.copyFrom(item.data())).addAllContext(pairs(item.context())).build();
  }

  DecryptRequest decrypt(Item item) {
    checkNoDestination(item);
    return DecryptRequest.newBuilder().setVersion(item.version())
        .setName(keyName(item.key())).setCiphertext(ByteString.copyFrom(item.data())).addAllContext(pairs(item.context())).build();
  }

  ReEncryptRequest reEncrypt(Item item) {
    var request = ReEncryptRequest.newBuilder().setSourceVersion(item.version())
        .setName(keyName(item.key())).setCiphertext(ByteString.copyFrom(item.data())).addAllContext(pairs(item.context()));
    if (item.destination() != null) {
      request.setDestination(keyName(item.destination()));
    }
    if (item.newContext() != null) {
      request.setNewContext(EncryptionContext.newBuilder().addAllPairs(pairs(item.newContext())));
    }
    return request.build();
  }

  SignVersionRequest sign(SignItem item) {
    var format = item.isJws() ? SignatureFormat.SIGNATURE_FORMAT_JWS : SignatureFormat.SIGNATURE_FORMAT_DER;
    var request = SignVersionRequest.newBuilder().setName(keyName(item.key())).setVersion(item.version()).setFormat(format);
    var data = ByteString.copyFrom(item.data());
    return (item.isDigest() ? request.setDigest(data) : request.setData(data)).build();
  }

  static List<ContextPair> pairs(Map<String, String> context) {
    var pairs = new ArrayList<ContextPair>(Objects.requireNonNull(context, "the context is null; pass Map.of() for none").size());
    context.forEach((name, value) -> pairs.add(ContextPair.newBuilder().setName(checkText(name)).setValue(checkText(value)).build()));
    return pairs;
  }

  /** Java encodes half of a surrogate pair as a question mark, so two different contexts would become the same. */
  static String checkText(String text) {
    Objects.requireNonNull(text, "a name or a value is null");
    for (int at = 0; at < text.length(); at += Character.charCount(text.codePointAt(at))) {
      if (Character.getType(text.codePointAt(at)) == Character.SURROGATE) {
        throw new IllegalArgumentException("a name or a value is not valid Unicode: it has half of a surrogate pair");
      }
    }
    return text;
  }

  static int checkVersion(int version) {
    check(version >= 0, "a key version cannot be negative; 0 means the primary version");
    return version;
  }

  static ByteString requestId(byte[] id) {
    check(id.length == Rpc.REQUEST_ID_BYTES, "the request ID of a change has 16 bytes");
    return ByteString.copyFrom(id);
  }

  static void check(boolean isValid, String message) {
    if (!isValid) {
      throw new IllegalArgumentException(message);
    }
  }

  private static void checkNoDestination(Item item) {
    check(item.destination() == null && item.newContext() == null, "only re-encryption takes a destination or a new context");
  }
}
