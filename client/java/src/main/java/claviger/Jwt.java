package claviger;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonNull;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import com.google.gson.JsonPrimitive;
import io.grpc.Status;
import java.time.Instant;
import java.util.Base64;
import java.util.Collection;
import java.util.Map;

/** Encodes the parts of a JWT (RFC 7519). */
final class Jwt {
  private Jwt() {}

  /** Refuses other classes, because reflection would put their private fields into the token. */
  static JsonElement toJson(Object value) {
    if (value == null) {
      return JsonNull.INSTANCE;
    } else if (value instanceof String text) {
      return new JsonPrimitive(Requests.checkText(text));
    } else if (value instanceof Boolean flag) {
      return new JsonPrimitive(flag);
    } else if (value instanceof Number number && Double.isFinite(number.doubleValue())) {
      return new JsonPrimitive(number);
    } else if (value instanceof Instant time) {
      return new JsonPrimitive(time.getEpochSecond());
    } else if (value instanceof Collection<?> values) {
      var array = new JsonArray();
      values.forEach(element -> array.add(toJson(element)));
      return array;
    } else if (value instanceof Map<?, ?> fields) {
      var object = new JsonObject();
      fields.forEach((name, field) -> object.add(Requests.checkText((String) name), toJson(field)));
      return object;
    }
    throw new IllegalArgumentException(
        "a JWT cannot hold this " + value.getClass().getName() + "; use strings, finite numbers, booleans, instants, collections and maps");
  }

  static String findAlgorithm(String jwks, String kid) {
    for (var element : JsonParser.parseString(jwks).getAsJsonObject().getAsJsonArray("keys")) {
      var jwk = element.getAsJsonObject();
      if (!has(jwk, "kid", kid)) {
        continue;
      }
      if (jwk.has("alg")) {
        return jwk.get("alg").getAsString();
      }
      // An RSA key with several schemes has no `alg`. Its default is PSS with SHA-256.
      if (has(jwk, "kty", "RSA") && has(jwk, "use", "sig")) {
        return "PS256";
      }
    }
    throw ClavigerException.of(Status.Code.INVALID_ARGUMENT, "bad_request", kid + " is not an enabled version of a key that signs JWTs");
  }

  static String encode(JsonElement part) {
    return encode(part.toString().getBytes(UTF_8));
  }

  static String encode(byte[] part) {
    return Base64.getUrlEncoder().withoutPadding().encodeToString(part);
  }

  private static boolean has(JsonObject jwk, String name, String value) {
    return new JsonPrimitive(value).equals(jwk.get(name));
  }
}
