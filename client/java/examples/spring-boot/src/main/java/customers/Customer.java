package customers;

import jakarta.persistence.Column;
import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.Index;
import jakarta.persistence.Table;
import java.util.Map;
import java.util.UUID;

@Entity
@Table(indexes = @Index(columnList = "emailIndex"))
public class Customer {
  /** The program chooses the ID, because the context needs it before the row is inserted. */
  @Id
  UUID id = UUID.randomUUID();

  /** A ciphertext is 128 bytes longer than its plaintext. */
  @Column(nullable = false, length = 512)
  byte[] email;

  /** The HMAC of the address. A query can compare HMACs, but not ciphertexts. */
  @Column(nullable = false, length = 32)
  byte[] emailIndex;

  /** Binds the ciphertext to its row, so that a copy in another row does not decrypt. */
  Map<String, String> emailContext() {
    return Map.of("table", "customer", "column", "email", "id", id.toString());
  }
}
