package claviger;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.PrivateKey;
import java.security.PublicKey;
import java.security.Signature;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.regex.Pattern;

/** Reads certificates, private keys and tokens. No error quotes a file's content. */
final class Credentials {
  private static final int FILE_BYTES_MAX = 1 << 20;
  private static final Pattern CERTIFICATE = Pattern.compile("-----BEGIN CERTIFICATE-----([^-]*)");
  private static final Pattern PRIVATE_KEY = Pattern.compile("-----BEGIN (EC |RSA |)PRIVATE KEY-----([^-:]*)-----END");
  private static final Pattern TOKEN = Pattern.compile("(?![{\"])[!-~]{1,8192}");
  private static final Pattern LOOKS_SECRET = Pattern.compile("^claviger_CLAV|^eyJ|-----BEGIN ");

  final X509Certificate[] roots;
  /** Empty if the caller has a token. */
  final X509Certificate[] chain;
  final PrivateKey key;

  Credentials(Path caFile, Path certificateFile, Path keyFile) {
    roots = readCertificates(caFile);
    chain = certificateFile == null ? new X509Certificate[0] : readCertificates(certificateFile);
    key = certificateFile == null ? null : readKey(keyFile, chain[0].getPublicKey(), certificateFile);
  }

  static String readToken(Path file) {
    String token = read(file).strip();
    if (!TOKEN.matcher(token).matches()) {
      throw new ConfigException(file + " must hold only the token, as one word of up to 8 KiB");
    }
    // Only access keys: the other forms soon expire, and Kubernetes mounts its JWTs with mode 0644.
    if (token.matches("claviger_[^_]*_[^_]*")) {
      checkPrivate(file);
    }
    return token;
  }

  private static String read(Path file) {
    try (var input = Files.newInputStream(file)) {
      return new String(input.readNBytes(FILE_BYTES_MAX), UTF_8).replace("\ufeff", "");
    } catch (IOException cause) {
      if (LOOKS_SECRET.matcher(file.toString()).find()) {
        throw new ConfigException("a file's name looks like a token or like PEM; save it in a file, and name that file");
      }
      throw new ConfigException("cannot read " + file + ": " + cause);
    }
  }

  /** The group may read a file of root or a systemd credential, because Kubernetes and systemd hand secrets over that way. */
  private static void checkPrivate(Path file) {
    if (!file.getFileSystem().supportedFileAttributeViews().contains("unix") || !Files.isRegularFile(file)) {
      return;
    }
    try {
      String folder = System.getenv("CREDENTIALS_DIRECTORY");
      boolean mayGroupRead = Files.getAttribute(file, "unix:uid").equals(0) || folder != null && file.normalize().startsWith(folder);
      if (((int) Files.getAttribute(file, "unix:mode") & (mayGroupRead ? 0037 : 0077)) != 0) {
        throw new ConfigException("other users can read " + file + "; run chmod 600 on it, or give its Kubernetes volume the defaultMode 0440");
      }
    } catch (IOException cause) {
      throw new ConfigException("cannot read the mode of " + file + ": " + cause);
    }
  }

  private static X509Certificate[] readCertificates(Path file) {
    List<X509Certificate> certificates = new ArrayList<>();
    try {
      for (var block = CERTIFICATE.matcher(read(file)); block.find(); ) {
        var der = new ByteArrayInputStream(Base64.getMimeDecoder().decode(block.group(1)));
        certificates.add((X509Certificate) CertificateFactory.getInstance("X.509").generateCertificate(der));
      }
    } catch (CertificateException | IllegalArgumentException cause) {
      throw new ConfigException(file + " holds a damaged certificate: " + cause.getMessage());
    }

    if (certificates.isEmpty()) {
      throw new ConfigException(file + " holds no certificate in PEM");
    }
    return certificates.toArray(X509Certificate[]::new);
  }

  private static PrivateKey readKey(Path file, PublicKey publicKey, Path certificateFile) {
    var block = PRIVATE_KEY.matcher(read(file));
    if (!block.find()) {
      throw new ConfigException(file + " holds no private key in PEM, or the key has a passphrase");
    }
    checkPrivate(file);

    try {
      byte[] der = Base64.getMimeDecoder().decode(block.group(2));
      var pkcs8 = new PKCS8EncodedKeySpec(block.group(1).isEmpty() ? der : wrapInPkcs8(der, publicKey));
      var key = KeyFactory.getInstance(publicKey.getAlgorithm()).generatePrivate(pkcs8);
      if (isPair(key, publicKey)) {
        return key;
      }
    } catch (GeneralSecurityException | IllegalArgumentException secretCause) {
      throw new ConfigException(file + " is damaged, or holds another type of key than " + certificateFile);
    }
    throw new ConfigException(file + " does not hold the private key of " + certificateFile);
  }

  /** Java reads only PKCS #8 (RFC 5208), but cert-manager writes PKCS #1 or SEC 1. The certificate's key supplies the AlgorithmIdentifier. */
  private static byte[] wrapInPkcs8(byte[] key, PublicKey publicKey) {
    byte[] info = publicKey.getEncoded();
    int start = 2 + (info[1] < 0 ? info[1] & 0x7f : 0);
    byte[] algorithm = Arrays.copyOfRange(info, start, start + 2 + info[start + 1]);

    byte[] version = {0x02, 1, 0};
    byte[] octetString = encodeDer(0x04, key);
    var fields = ByteBuffer.allocate(version.length + algorithm.length + octetString.length).put(version).put(algorithm).put(octetString);
    return encodeDer(0x30, fields.array());
  }

  private static byte[] encodeDer(int tag, byte[] content) {
    byte[] length = content.length < 0x80 ? new byte[] {(byte) content.length}
        : content.length < 0x100 ? new byte[] {(byte) 0x81, (byte) content.length}
        : new byte[] {(byte) 0x82, (byte) (content.length >> 8), (byte) content.length};
    return ByteBuffer.allocate(1 + length.length + content.length).put((byte) tag).put(length).put(content).array();
  }

  private static boolean isPair(PrivateKey key, PublicKey publicKey) throws GeneralSecurityException {
    var signer = Signature.getInstance(switch (publicKey.getAlgorithm()) {
      case "EC" -> "SHA256withECDSA";
      case "RSA" -> "SHA256withRSA";
      default -> publicKey.getAlgorithm();
    });
    signer.initSign(key);
    signer.update((byte) 0);
    byte[] signature = signer.sign();

    signer.initVerify(publicKey);
    signer.update((byte) 0);
    return signer.verify(signature);
  }
}
