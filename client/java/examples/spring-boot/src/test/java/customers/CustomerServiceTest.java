package customers;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import claviger.ClavigerClient;
import claviger.DevNode;
import claviger.RefusedException;
import claviger.v1.KeysOuterClass.Algorithm;
import java.util.List;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.test.context.bean.override.convention.TestBean;

@SpringBootTest
class CustomerServiceTest {
  private static final DevNode NODE = DevNode.start();
  private static final ClavigerClient ADMIN = NODE.admin().build();

  @TestBean
  ClavigerClient claviger;
  @Autowired
  CustomerService service;
  @Autowired
  JdbcTemplate database;

  static ClavigerClient claviger() {
    return NODE.app().build();
  }

  @BeforeAll
  static void createKeys() {
    ADMIN.createKey(CustomerService.KEY);
    ADMIN.createKey(CustomerService.INDEX_KEY, Algorithm.ALGORITHM_HMAC_SHA256);
  }

  @AfterAll
  static void stopNode() {
    ADMIN.close();
    NODE.close();
  }

  @Test
  void theDatabaseHoldsOnlyACiphertext() {
    var id = service.register("ada@example.org");

    byte[] stored = database.queryForObject("SELECT email FROM customer WHERE id = ?", byte[].class, id);
    assertThat(new String(stored, ISO_8859_1)).doesNotContain("ada@");
    assertThat(service.readEmails(List.of(id))).containsExactly("ada@example.org");
  }

  @Test
  void aSearchFindsRowsFromBeforeAndAfterARotation() {
    var older = service.register("grace@example.org");
    ADMIN.rotateKey(CustomerService.INDEX_KEY);
    var newer = service.register("Grace@example.org");

    assertThat(service.findByEmail("GRACE@example.org")).containsExactlyInAnyOrder(older, newer);
  }

  @Test
  void aCiphertextFromAnotherRowIsRefused() {
    var source = service.register("alan@example.org");
    var target = service.register("edsger@example.org");
    database.update("UPDATE customer SET email = (SELECT email FROM customer WHERE id = ?) WHERE id = ?", source, target);

    assertThat(assertThrows(RefusedException.class, () -> service.readEmails(List.of(target))).reason()).isEqualTo("undecryptable");
  }
}
