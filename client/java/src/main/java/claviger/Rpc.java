package claviger;

import claviger.v1.Common;
import claviger.v1.Common.ReadOptions;
import claviger.v1.Common.RetryPolicy;
import claviger.v1.KeysOuterClass.CreateKeyRequest;
import claviger.v1.KeysOuterClass.CreateKeyWithOptionsRequest;
import claviger.v1.KeysOuterClass.ProtectionLevel;
import com.google.protobuf.ByteString;
import com.google.protobuf.Message;
import io.grpc.MethodDescriptor;
import io.grpc.protobuf.ProtoMethodDescriptorSupplier;
import java.security.SecureRandom;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/** Reads what the .proto files declare about a call, and fills in the fields that the library manages. */
final class Rpc {
  static final int REQUEST_ID_BYTES = 16;
  private static final SecureRandom RANDOM = new SecureRandom();
  private static final Map<String, RetryPolicy> POLICIES = new ConcurrentHashMap<>();

  private Rpc() {}

  static RetryPolicy choosePolicy(MethodDescriptor<?, ?> method, Object request) {
    if (isSlowCreation(request)) {
      return RetryPolicy.RETRY_POLICY_SEQUENTIAL;
    }
    return POLICIES.computeIfAbsent(method.getFullMethodName(), name -> {
      if (method.getSchemaDescriptor() instanceof ProtoMethodDescriptorSupplier schema) {
        var options = schema.getMethodDescriptor().getOptions();
        if (options.hasExtension(Common.retry)) {
          return options.getExtension(Common.retry);
        }
      }
      return RetryPolicy.RETRY_POLICY_ONLY_IF_UNSENT;
    });
  }

  /** A second node would spend seconds on another RSA key, or generate another key in the HSM. */
  private static boolean isSlowCreation(Object request) {
    if (request instanceof CreateKeyWithOptionsRequest outer) {
      return outer.getProtectionLevel() == ProtectionLevel.PROTECTION_LEVEL_HSM || isSlowCreation(outer.getKey());
    }
    return request instanceof CreateKeyRequest creation && creation.getAlgorithm().name().contains("RSA");
  }

  static Message withRequestId(Message request) {
    var field = request.getDescriptorForType().findFieldByName("request_id");
    if (field == null || !ByteString.EMPTY.equals(request.getField(field))) {
      return request;
    }
    return request.toBuilder().setField(field, ByteString.copyFrom(newRequestId())).build();
  }

  static byte[] newRequestId() {
    var id = new byte[REQUEST_ID_BYTES];
    RANDOM.nextBytes(id);
    return id;
  }

  /** Also looks into a request that wraps another, such as SignWithOptionsRequest. Returns the same object if the request is not a read. */
  static Message withMinRevision(Message request, long revision) {
    var field = request.getDescriptorForType().findFieldByName("read");
    if (field != null && request.getField(field) instanceof ReadOptions read) {
      return request.toBuilder().setField(field, read.toBuilder().setMinRevision(Math.max(read.getMinRevision(), revision)).build()).build();
    }

    var wrapper = request.getDescriptorForType().findFieldByName("request");
    if (wrapper != null && request.getField(wrapper) instanceof Message inner) {
      var changed = withMinRevision(inner, revision);
      return changed == inner ? request : request.toBuilder().setField(wrapper, changed).build();
    }
    return request;
  }

  static long readRevision(Message response) {
    var field = response.getDescriptorForType().findFieldByName("revision");
    return field != null && response.getField(field) instanceof Long revision ? revision : 0;
  }
}
