// Encrypts and decrypts with the library. README.md says how to run it.

import static java.nio.charset.StandardCharsets.UTF_8;

import claviger.ClavigerClient;
import java.util.Map;

public class Example {
  public static void main(String[] args) {
    if (args.length != 1) {
      throw new IllegalArgumentException("name one key, such as tenants/default/keys/invoices");
    }

    // The client fails over between the nodes, and reloads a renewed certificate.
    try (var client = ClavigerClient.fromEnvironment()) {
      // The context binds the ciphertext to its row: decrypt needs the same one.
      var context = Map.of("id", "42");
      var encrypted = client.encrypt(args[0], "ada@example.org".getBytes(UTF_8), context);
      System.out.println("encrypted with version " + encrypted.version());

      byte[] decrypted = client.decrypt(args[0], encrypted.ciphertext(), context);
      System.out.println("decrypted: " + new String(decrypted, UTF_8));
    }
  }
}
