// The driver of the Java library, as ../README.md describes it.

import static java.nio.charset.StandardCharsets.UTF_8;

import claviger.ClavigerClient;
import claviger.ClavigerException;
import claviger.Encrypted;
import claviger.Item;
import claviger.Result;
import claviger.SignItem;
import claviger.Signed;
import claviger.v1.KeysOuterClass.Algorithm;
import claviger.v1.KeysOuterClass.CreateKeyRequest;
import claviger.v1.KeysOuterClass.Key;
import com.google.gson.Gson;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import com.google.protobuf.ByteString;
import java.io.BufferedReader;
import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.function.Function;

public final class Driver {
  private static final HexFormat HEX = HexFormat.of();

  private record Request(JsonObject json) {
    String text(String field) {
      return json.has(field) ? json.get(field).getAsString() : null;
    }

    byte[] bytes(String field) {
      return json.has(field) ? HEX.parseHex(text(field)) : new byte[0];
    }

    int version() {
      return json.has("version") ? json.get("version").getAsInt() : 0;
    }

    Map<String, String> context(String field) {
      var pairs = new HashMap<String, String>();
      if (json.has(field)) {
        json.getAsJsonObject(field).asMap().forEach((name, value) -> pairs.put(name, value.getAsString()));
      }
      return pairs;
    }

    Item item() {
      byte[] data = bytes(json.has("plaintext") ? "plaintext" : "ciphertext");
      var newContext = json.has("new_context") ? context("new_context") : null;
      return new Item(text("name"), data, context("context"), text("destination"), newContext, version());
    }

    SignItem signItem() {
      return new SignItem(text("name"), bytes("data"), version(), false, "true".equals(text("jws")));
    }

    <T> List<T> items(Function<Request, T> convert) {
      return json.getAsJsonArray("items").asList().stream().map(item -> convert.apply(new Request(item.getAsJsonObject()))).toList();
    }
  }

  private Driver() {}

  public static void main(String[] args) throws IOException {
    var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    var output = new PrintStream(System.out, true, UTF_8);
    var gson = new Gson();
    ClavigerClient client = null;
    ClavigerException failure = null;
    try {
      client = ClavigerClient.fromEnvironment();
    } catch (ClavigerException error) {
      failure = error;
    }

    for (String line = input.readLine(); line != null; line = input.readLine()) {
      Object result;
      try {
        result = failure != null ? failure : answer(client, new Request(JsonParser.parseString(line).getAsJsonObject()));
      } catch (ClavigerException | IOException error) {
        result = error;
      }
      output.println(gson.toJson(describe(result)));
    }
    // The client stays open, because its threads must not keep a program from ending.
  }

  private static Object answer(ClavigerClient client, Request request) throws IOException {
    String op = request.text("op");
    String name = request.text("name");
    var context = request.context("context");
    return switch (op) {
      case "encrypt" -> client.encrypt(name, request.bytes("plaintext"), context);
      case "decrypt" -> client.decrypt(name, request.bytes("ciphertext"), context);
      case "re_encrypt" -> client.reEncrypt(request.item());
      case "encrypt_batch" -> client.encryptBatch(request.items(Request::item));
      case "decrypt_batch" -> client.decryptBatch(request.items(Request::item));
      case "re_encrypt_batch" -> client.reEncryptBatch(request.items(Request::item));
      case "sign_batch" -> client.signBatch(request.items(Request::signItem));
      case "generate_data_key" -> {
        var key = client.generateDataKey(name, 32, context);
        yield Map.of("plaintext", HEX.formatHex(key.plaintext()), "ciphertext", HEX.formatHex(key.ciphertext()));
      }
      case "random_bytes" -> Map.of("data", HEX.formatHex(client.randomBytes(request.json().get("length").getAsInt())));
      case "sign" -> client.sign(request.signItem());
      case "verify" -> {
        client.verify(request.signItem(), request.bytes("signature"));
        yield Map.of();
      }
      case "public_key" -> Map.of("pem", client.publicKey(name, request.version()));
      case "public_key_set" -> Map.of("jwks", client.publicKeySet(name));
      case "create_key" -> client.createKey(CreateKeyRequest.newBuilder().setName(name)
          .setAlgorithm(request.text("algorithm") == null ? Algorithm.ALGORITHM_AES_256_GCM : Algorithm.valueOf(request.text("algorithm")))
          .setRequestId(ByteString.copyFrom(request.bytes("request_id"))).build());
      case "get_key" -> client.getKey(name);
      case "rotate_key" -> client.rotateKey(name);
      case "destroy_key" -> request.text("request_id") == null ? client.destroyKey(name) : client.destroyKey(name, request.bytes("request_id"));
      case "list_keys" -> Map.of("names", client.listKeys(request.text("parent")).stream().map(Key::getName).toList());
      case "encrypt_file", "decrypt_file" -> {
        try (var source = new FileInputStream(request.text("input")); var destination = new FileOutputStream(request.text("output"))) {
          yield Map.of("version", op.equals("encrypt_file")
              ? client.encryptStream(name, source, destination, context)
              : client.decryptStream(name, source, destination, context));
        }
      }
      case "revision" -> Map.of("revision", client.revision());
      case "at_least" -> {
        client.atLeast(request.json().get("revision").getAsLong());
        yield Map.of();
      }
      default -> throw new IllegalArgumentException("unknown op " + op);
    };
  }

  private static Object describe(Object result) {
    if (result instanceof ClavigerException error) {
      String kind = error.getClass().getSimpleName().replace("Exception", "").toLowerCase(Locale.ROOT);
      return Map.of("error", Map.of(
          "kind", kind, "reason", error.reason(), "detail", error.detail(), "metadata", error.metadata(), "message", error.toString()));
    } else if (result instanceof IOException error) {
      return Map.of("error", Map.of("kind", "io", "reason", "", "message", error.toString()));
    } else if (result instanceof List<?> results) {
      return Map.of("results", results.stream().map(Driver::describe).toList());
    } else if (result instanceof Result<?> item) {
      return describe(item.error().isPresent() ? item.error().get() : item.get());
    } else if (result instanceof byte[] plaintext) {
      return Map.of("plaintext", HEX.formatHex(plaintext));
    } else if (result instanceof Encrypted encrypted) {
      return Map.of("ciphertext", HEX.formatHex(encrypted.ciphertext()), "version", encrypted.version());
    } else if (result instanceof Signed signed) {
      return Map.of("signature", HEX.formatHex(signed.signature()), "version", signed.version());
    } else if (result instanceof Key key) {
      return Map.of("name", key.getName(), "primary_version", key.getPrimaryVersion());
    }
    return result;
  }
}
