package claviger;

import com.google.protobuf.InvalidProtocolBufferException;
import com.google.rpc.ErrorInfo;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;

/** Why a call failed. The subclass says who must act. Decide by {@link #reason()}, because the message may change. */
public abstract sealed class ClavigerException extends RuntimeException
    permits RefusedException, DeniedException, UnavailableException, BrokenException, ConfigException {
  private static final long serialVersionUID = 1;
  private static final Metadata.Key<byte[]> DETAILS = Metadata.Key.of("grpc-status-details-bin", Metadata.BINARY_BYTE_MARSHALLER);

  private final String reason;
  private final TreeMap<String, String> metadata = new TreeMap<>();
  private Status.Code code = Status.Code.UNKNOWN;
  private String description = getMessage();
  private transient Metadata trailers;

  ClavigerException(String reason, String message) {
    super(message);
    this.reason = Objects.requireNonNull(reason, "reason");
  }

  /** A reason of docs/errors.md, such as {@code not_found}. It may be empty. */
  public String reason() {
    return reason;
  }

  /** The exact cause, if the reason has several. Otherwise it is empty. */
  public String detail() {
    return metadata.getOrDefault("detail", "");
  }

  /** The values that belong to the error, such as {@code approval_request}. */
  public Map<String, String> metadata() {
    return Map.copyOf(metadata);
  }

  public Status.Code code() {
    return code;
  }

  /** Converts the error of a generated stub. */
  public static ClavigerException from(StatusRuntimeException error) {
    if (error.getCause() instanceof ClavigerException original) {
      return original;
    }
    var info = readErrorInfo(error.getTrailers());
    var converted = of(error.getStatus().getCode(), info.getReason(), Objects.toString(error.getStatus().getDescription(), ""));
    converted.metadata.putAll(info.getMetadataMap());
    converted.trailers = error.getTrailers();
    return converted;
  }

  static ClavigerException of(Status.Code code, String reason, String message) {
    String text = reason.isEmpty() ? code + ": " + message : code + " (" + reason + "): " + message;
    ClavigerException error = switch (code) {
      case UNAVAILABLE, DEADLINE_EXCEEDED -> new UnavailableException(reason, text);
      case PERMISSION_DENIED, UNAUTHENTICATED -> new DeniedException(reason, text);
      case INVALID_ARGUMENT, NOT_FOUND, ALREADY_EXISTS, FAILED_PRECONDITION, ABORTED, OUT_OF_RANGE, UNIMPLEMENTED ->
          new RefusedException(reason, text);
      case RESOURCE_EXHAUSTED ->
          reason.isEmpty() || reason.equals("overloaded") ? new UnavailableException("overloaded", text) : new RefusedException(reason, text);
      default -> new BrokenException(reason, text);
    };
    error.code = code;
    error.description = message;
    return error;
  }

  static ClavigerException unreadableAnswer() {
    return of(Status.Code.INTERNAL, "broken", "this release of the library cannot read the node's answer");
  }

  /** Returns an empty message for a status that gRPC made itself. */
  static ErrorInfo readErrorInfo(Metadata trailers) {
    byte[] details = trailers == null ? null : trailers.get(DETAILS);
    try {
      for (var detail : com.google.rpc.Status.parseFrom(details == null ? new byte[0] : details).getDetailsList()) {
        if (detail.is(ErrorInfo.class)) {
          return detail.unpack(ErrorInfo.class);
        }
      }
      return ErrorInfo.getDefaultInstance();
    } catch (InvalidProtocolBufferException damaged) {
      return ErrorInfo.getDefaultInstance();
    }
  }

  ClavigerException withMessage(String message) {
    var copy = of(code, reason, message);
    copy.metadata.putAll(metadata);
    copy.trailers = trailers;
    return copy;
  }

  /** The message without the code and the reason. */
  String description() {
    return description;
  }

  Metadata trailers() {
    return trailers == null ? new Metadata() : trailers;
  }

  /** Whether a node reports a problem that other nodes may not have, such as {@code sealed} or {@code behind}. */
  boolean isNodeUnavailable() {
    return switch (reason) {
      case "", "contended", "members_moving", "not_taken", "unknown" -> false;
      default -> code == Status.Code.UNAVAILABLE;
    };
  }
}
