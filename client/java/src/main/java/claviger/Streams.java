package claviger;

import static java.nio.file.StandardCopyOption.ATOMIC_MOVE;

import com.google.protobuf.ByteString;
import io.grpc.Status;
import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import javax.crypto.AEADBadTagException;
import javax.crypto.Cipher;
import javax.crypto.spec.GCMParameterSpec;
import javax.crypto.spec.SecretKeySpec;

/** Encrypts or decrypts one stream in this process, with a message key from a node. See docs/formats.md, section 9. */
final class Streams {
  static final int HEADER_BYTES = 112;
  private static final int CHUNK_BYTES = 65_536;
  private static final int TAG_BYTES = 16;
  private static final int KEY_BYTES = 32;
  private static final int NONCE_BYTES = 12;
  private static final int NONCE_PREFIX_START = 68;
  private static final int NONCE_PREFIX_END = 75;
  private static final long CHUNKS_MAX = 1L << 32;

  private final ByteString header;
  private final SecretKeySpec key;
  private final byte[] associatedData;

  interface Transform {
    int apply(InputStream source, OutputStream destination) throws IOException;
  }

  Streams(ByteString header, ByteString messageKey, ByteString associatedData) {
    if (!isStreamHeader(header) || messageKey.size() != KEY_BYTES) {
      throw ClavigerException.unreadableAnswer();
    }
    this.header = header;
    this.key = new SecretKeySpec(messageKey.toByteArray(), "AES");
    this.associatedData = associatedData.toByteArray();
  }

  /** Writes no chunk that fails its check. {@code mode} is a mode of {@link Cipher}. */
  void copy(int mode, InputStream source, OutputStream destination) throws IOException {
    int chunkBytes = mode == Cipher.ENCRYPT_MODE ? CHUNK_BYTES : CHUNK_BYTES + TAG_BYTES;
    // Only one more byte shows whether a full chunk is the last one.
    var input = new byte[chunkBytes + 1];
    var output = new byte[CHUNK_BYTES + TAG_BYTES];
    byte[] noncePrefix = header.substring(NONCE_PREFIX_START, NONCE_PREFIX_END).toByteArray();

    try {
      var cipher = Cipher.getInstance("AES/GCM/NoPadding");
      int length = source.readNBytes(input, 0, input.length);
      for (long number = 0; number < CHUNKS_MAX; number++) {
        boolean isLast = length <= chunkBytes;
        // Only an empty plaintext has an empty chunk.
        if (mode == Cipher.DECRYPT_MODE && (length < TAG_BYTES || length == TAG_BYTES && number > 0)) {
          throw new AEADBadTagException();
        }

        var nonce = ByteBuffer.allocate(NONCE_BYTES).put(noncePrefix).putInt((int) number).put((byte) (isLast ? 1 : 0));
        cipher.init(mode, key, new GCMParameterSpec(TAG_BYTES * Byte.SIZE, nonce.array()));
        cipher.updateAAD(associatedData);
        destination.write(output, 0, cipher.doFinal(input, 0, Math.min(length, chunkBytes), output));
        if (isLast) {
          destination.flush();
          return;
        }

        input[0] = input[chunkBytes];
        length = 1 + source.readNBytes(input, 1, chunkBytes);
      }
    } catch (AEADBadTagException damaged) {
      throw undecryptable("the stream is damaged or incomplete, or was encrypted with another key or context");
    } catch (GeneralSecurityException cause) {
      throw new IllegalStateException("this JVM cannot use AES-256-GCM", cause);
    }
    throw ClavigerException.of(Status.Code.INVALID_ARGUMENT, "too_long", "a stream holds up to 256 TiB");
  }

  /** Returns the header of a stream, or all of a single message, which is longer. */
  static ByteString readHeaderOrMessage(InputStream source) throws IOException {
    var start = readUpTo(source, HEADER_BYTES);
    if (isStreamHeader(start)) {
      return start;
    }

    if (start.size() == HEADER_BYTES && (startsWith(start, "CLAV\1\1") || startsWith(start, "CLAV\2\1"))) {
      var rest = readUpTo(source, CHUNK_BYTES + TAG_BYTES + 1);
      if (!rest.isEmpty() && rest.size() <= CHUNK_BYTES + TAG_BYTES) {
        return start.concat(rest);
      }
    }
    throw undecryptable("the input is damaged or incomplete, or has a format that this release does not know");
  }

  /** The new file has mode 0600, and replaces {@code destination} only if the transform succeeds. */
  static int transformFile(Path source, Path destination, Transform transform) throws IOException {
    var target = Files.exists(destination) ? destination.toRealPath() : destination.toAbsolutePath();
    if (Files.exists(target) && !Files.isRegularFile(target)) {
      throw new IOException(target + " is not a regular file; open it, and use encryptStream or decryptStream");
    }

    var temporary = Files.createTempFile(target.getParent(), ".claviger-", "");
    try {
      int version;
      try (var input = new FileInputStream(source.toFile()); var output = new FileOutputStream(temporary.toFile())) {
        version = transform.apply(input, output);
        output.getFD().sync();
      }
      Files.move(temporary, target, ATOMIC_MOVE);
      return version;
    } finally {
      Files.deleteIfExists(temporary);
    }
  }

  /** FileInputStream.readNBytes(int) seeks in some JDKs, which fails on a pipe. */
  private static ByteString readUpTo(InputStream source, int length) throws IOException {
    var bytes = new byte[length];
    return ByteString.copyFrom(bytes, 0, source.readNBytes(bytes, 0, length));
  }

  private static boolean isStreamHeader(ByteString header) {
    return header.size() == HEADER_BYTES && (startsWith(header, "CLAV\1\2\0\0") || startsWith(header, "CLAV\2\2\0\0"));
  }

  private static boolean startsWith(ByteString bytes, String prefix) {
    return bytes.startsWith(ByteString.copyFromUtf8(prefix));
  }

  private static ClavigerException undecryptable(String message) {
    return ClavigerException.of(Status.Code.INVALID_ARGUMENT, "undecryptable", message);
  }
}
