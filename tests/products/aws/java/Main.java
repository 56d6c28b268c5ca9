// A program written for Amazon with the AWS SDK for Java. Only the environment and the trust store point it at a node.
//
// It decrypts the blob in its argument, and prints what it made as JSON.

import java.util.Base64;
import java.util.Map;
import software.amazon.awssdk.core.SdkBytes;
import software.amazon.awssdk.services.kms.KmsClient;
import software.amazon.awssdk.services.kms.model.DataKeySpec;
import software.amazon.awssdk.services.kms.model.NotFoundException;
import software.amazon.awssdk.services.sts.StsClient;

public class Main {
    static String base64(SdkBytes bytes) {
        return Base64.getEncoder().encodeToString(bytes.asByteArray());
    }

    public static void main(String[] args) {
        try (var kms = KmsClient.create(); var sts = StsClient.create()) {
            var pairs = Map.of("table", "gr\u00f6\u00dfe <&>");
            var blob = SdkBytes.fromByteArray(Base64.getDecoder().decode(args[0]));
            var opened = kms.decrypt(r -> r.ciphertextBlob(blob).encryptionContext(pairs)).plaintext();
            var sealed = kms.encrypt(r -> r.keyId("alias/orders").plaintext(opened).encryptionContext(pairs));
            var dataKey = kms.generateDataKey(r -> r.keyId("alias/orders").keySpec(DataKeySpec.AES_256));
            var described = kms.describeKey(r -> r.keyId("alias/release")).keyMetadata();
            var signed = kms.sign(r -> r.keyId("alias/release").message(opened).signingAlgorithm(described.signingAlgorithms().get(0)));
            var keys = kms.listKeysPaginator(r -> r.limit(1)).keys().stream().count();
            try {
                kms.describeKey(r -> r.keyId("alias/absent"));
                throw new IllegalStateException("expected NotFoundException");
            } catch (NotFoundException expected) {
                System.out.printf(
                    "{\"account\": \"%s\", \"blob\": \"%s\", \"data_key\": \"%s\", \"wrapped\": \"%s\", \"signature\": \"%s\", \"created\": %d, \"keys\": %d}",
                    sts.getCallerIdentity().account(), base64(sealed.ciphertextBlob()), base64(dataKey.plaintext()),
                    base64(dataKey.ciphertextBlob()), base64(signed.signature()), described.creationDate().getEpochSecond(), keys);
            }
        }
    }
}
