package claviger;

import java.util.Optional;

/** The outcome of one item of a batch. */
public final class Result<T> {
  private final T value;
  private final ClavigerException error;

  private Result(T value, ClavigerException error) {
    this.value = value;
    this.error = error;
  }

  public static <T> Result<T> of(T value) {
    return new Result<>(value, null);
  }

  public static <T> Result<T> failed(ClavigerException error) {
    return new Result<>(null, error);
  }

  /** Returns the item's value, or throws its error. */
  public T get() {
    if (error != null) {
      throw error;
    }
    return value;
  }

  public Optional<ClavigerException> error() {
    return Optional.ofNullable(error);
  }
}
