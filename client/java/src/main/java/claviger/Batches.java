package claviger;

import claviger.v1.Common.ItemError;
import com.google.protobuf.Message;
import io.grpc.Status;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Function;

/** Splits a batch of any length into requests that a node accepts. */
final class Batches {
  private static final int ITEMS_MAX = 100;
  private static final int BYTES_MAX = 3 << 20;

  private Batches() {}

  /** Names and contexts count too, so that a part also fits into one gRPC message. */
  static <Q extends Message, T> List<Result<T>> send(List<Q> items, Function<List<Q>, List<Result<T>>> sendPart) {
    var results = new ArrayList<Result<T>>(items.size());
    while (results.size() < items.size()) {
      int start = results.size();
      int end = start;
      long bytes = items.get(start).getSerializedSize();
      while (bytes <= BYTES_MAX && ++end < items.size() && end - start < ITEMS_MAX) {
        bytes += items.get(end).getSerializedSize();
      }

      if (end == start) {
        results.add(Result.failed(ClavigerException.of(Status.Code.INVALID_ARGUMENT, "too_long", "an item holds up to 64 KiB; use a stream")));
        continue;
      }
      results.addAll(sendPart.apply(items.subList(start, end)));
      if (results.size() != end) {
        throw ClavigerException.unreadableAnswer();
      }
    }
    return results;
  }

  static <T> Result<T> failure(ItemError error) {
    if (error.getCode() == 0) {
      throw ClavigerException.unreadableAnswer();
    }
    return Result.failed(ClavigerException.of(Status.fromCodeValue(error.getCode()).getCode(), error.getReason(), error.getMessage()));
  }
}
