// A Spring Boot program that uses Transit once, and goes on for as long as the file `continue` exists. Any failed call ends it.

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.util.Assert;
import org.springframework.vault.core.VaultTemplate;
import org.springframework.vault.support.Plaintext;

@EnableAutoConfiguration
public class Shop {
    public static void main(String[] arguments) throws InterruptedException {
        try (var context = SpringApplication.run(Shop.class)) {
            var vaultTemplate = context.getBean(VaultTemplate.class);
            Assert.state(!vaultTemplate.opsForSys().health().isSealed(), "the node is sealed");
            do {
                useKey(vaultTemplate);
                System.out.println("the key works");
                Thread.sleep(200);
            } while (Files.exists(Path.of("continue")));
        }
    }

    static void useKey(VaultTemplate vaultTemplate) {
        var transit = vaultTemplate.opsForTransit();
        String ciphertext = vaultTemplate.opsForTransit().encrypt("orders", "hello");
        Assert.state(transit.decrypt("orders", transit.rewrap("orders", ciphertext)).equals("hello"), "another plaintext");

        var encrypted = transit.encrypt("orders", List.of(Plaintext.of("one"), Plaintext.of("two")));
        var decrypted = transit.decrypt("orders", encrypted.stream().map(item -> item.get()).toList());
        Assert.state(decrypted.stream().map(item -> item.getAsString()).toList().equals(List.of("one", "two")), "another batch");
        Assert.state(transit.getKey("orders").getLatestVersion() == 1, "another version");
    }
}
