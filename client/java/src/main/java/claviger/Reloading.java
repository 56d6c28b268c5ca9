package claviger;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.function.Supplier;

/** Holds the last good value of some files, so a file may be missing or half written during its renewal. */
final class Reloading<T> {
  private final List<Path> paths;
  private final Supplier<T> load;
  private T value;
  private long loadedAt = System.nanoTime();
  private String warning = "";

  Reloading(List<Path> paths, Supplier<T> load) {
    this.paths = paths;
    this.load = load;
    this.value = load.get();
  }

  synchronized T get(Duration maxAge) {
    // A pipe can be read only once.
    if (System.nanoTime() - loadedAt < maxAge.toNanos() || paths.stream().anyMatch(path -> Files.exists(path) && !Files.isRegularFile(path))) {
      return value;
    }

    try {
      value = load.get();
      warning = "";
    } catch (ConfigException error) {
      warning = "; these are earlier credentials, because their file cannot be used now (" + error.getMessage() + ")";
    }
    loadedAt = System.nanoTime();
    return value;
  }

  /** Text to add to a denial. It is empty if the last reading succeeded. */
  synchronized String warning() {
    return warning;
  }
}
