package customers;

import static java.nio.charset.StandardCharsets.UTF_8;

import claviger.ClavigerClient;
import claviger.Item;
import claviger.SignItem;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.UUID;
import org.springframework.stereotype.Service;

@Service
public class CustomerService {
  static final String KEY = "customers";
  static final String INDEX_KEY = "customers-email";
  /** The oldest version of the index key in any row. */
  private static final int OLDEST_INDEX_VERSION = 1;

  private final ClavigerClient claviger;
  private final CustomerRepository customers;

  CustomerService(ClavigerClient claviger, CustomerRepository customers) {
    this.claviger = claviger;
    this.customers = customers;
  }

  public UUID register(String email) {
    var customer = new Customer();
    customer.email = claviger.encrypt(KEY, email.getBytes(UTF_8), customer.emailContext()).ciphertext();
    customer.emailIndex = claviger.sign(indexItem(email)).signature();
    return customers.save(customer).id;
  }

  /** Decrypts the rows in one batch. The addresses have no particular order. */
  public List<String> readEmails(List<UUID> ids) {
    var items = customers.findAllById(ids).stream().map(customer -> Item.of(KEY, customer.email, customer.emailContext())).toList();
    return claviger.decryptBatch(items).stream().map(result -> new String(result.get(), UTF_8)).toList();
  }

  /** Searches with every version of the index key. Otherwise it would miss the rows from before a rotation. */
  public List<UUID> findByEmail(String email) {
    var newest = claviger.sign(indexItem(email));
    var found = new ArrayList<>(customers.findByEmailIndex(newest.signature()));

    for (int version = OLDEST_INDEX_VERSION; version < newest.version(); version++) {
      found.addAll(customers.findByEmailIndex(claviger.sign(indexItem(email).withVersion(version)).signature()));
    }
    return found.stream().map(customer -> customer.id).toList();
  }

  private static SignItem indexItem(String email) {
    return SignItem.of(INDEX_KEY, email.toLowerCase(Locale.ROOT).getBytes(UTF_8));
  }
}
