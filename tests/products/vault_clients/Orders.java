// Logs in with vault-java-driver, renews the token, and prints the plaintext of CIPHERTEXT.

import io.github.jopenlibs.vault.SslConfig;
import io.github.jopenlibs.vault.Vault;
import io.github.jopenlibs.vault.VaultConfig;
import io.github.jopenlibs.vault.response.AuthResponse;
import java.io.File;
import java.security.KeyStore;
import java.util.Map;

public class Orders {
    public static void main(String[] args) throws Exception {
        Map<String, String> env = System.getenv();
        boolean hasCertificate = env.containsKey("KEY_STORE");

        SslConfig tls = new SslConfig();
        if (hasCertificate) {
            // From PEM files, the driver reads only RSA keys.
            tls.keyStore(openStore(env.get("KEY_STORE")), "password").trustStore(openStore(env.get("TRUST_STORE")));
        } else {
            tls.pemFile(new File(env.get("VAULT_CACERT")));
        }

        // Engine version 2, the default, rewrites each path for the key-value engine.
        VaultConfig config = new VaultConfig().sslConfig(tls.build()).engineVersion(1).build();
        Vault vault = Vault.create(config);
        AuthResponse login = hasCertificate ? vault.auth().loginByCert() : vault.auth().loginByAppRole(env.get("ROLE_ID"), env.get("SECRET_ID"));
        config.token(login.getAuthClientToken());

        System.out.println("initialized " + vault.debug().health().getInitialized());
        System.out.println("sealed " + vault.sys().seal().sealStatus().getSealed());
        System.out.println("created " + vault.auth().lookupSelf().getCreationTime());
        System.out.println("lease " + vault.auth().renewSelf().getAuthLeaseDuration());

        Map<String, Object> request = Map.of("ciphertext", env.get("CIPHERTEXT"));
        System.out.println("plaintext " + vault.logical().write("transit/decrypt/orders", request).getData().get("plaintext"));
    }

    private static KeyStore openStore(String path) throws Exception {
        return KeyStore.getInstance(new File(path), "password".toCharArray());
    }
}
