package claviger;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Comparator;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.regex.Pattern;

/** Runs {@code clavigerd dev} on a free loopback port, for a service's tests. {@code close} stops the node and deletes its keys. */
public final class DevNode implements AutoCloseable {
  private static final int START_SECONDS_MAX = 60;
  private static final Pattern VARIABLE = Pattern.compile("(CLAVIGER_\\w+)=((?:'[^']*'|\\\\.|[^\\s'])+)");

  private final Path folder;
  private final Process process;
  private final Thread shutdownHook = new Thread(this::stop);

  private DevNode(String program) throws IOException {
    folder = Files.createTempDirectory("claviger-");
    var command = new ProcessBuilder(program, "dev", "--data", folder.resolve("data").toString(), "--listen", "127.0.0.1:0");
    try {
      process = command.redirectError(folder.resolve("log").toFile()).start();
    } catch (IOException cause) {
      deleteFolder();
      throw new ConfigException(cause.getMessage() + "; put clavigerd on PATH, or pass its path to DevNode.start");
    }
    Runtime.getRuntime().addShutdownHook(shutdownHook);
  }

  public static DevNode start() {
    return start("clavigerd");
  }

  public static DevNode start(String program) {
    try {
      var node = new DevNode(program);
      // The node prints its banner when it is open and has written its files.
      var banner = CompletableFuture.supplyAsync(
          () -> node.process.inputReader().lines().anyMatch(line -> line.contains("CLAVIGER_ADDR")), Cluster.BACKGROUND);
      if (banner.completeOnTimeout(false, START_SECONDS_MAX, SECONDS).join()) {
        return node;
      }
      try (node) {
        throw new ConfigException("`" + program + " dev` exited, or was not ready in time; its log: " + Files.readString(node.folder.resolve("log")));
      }
    } catch (IOException cause) {
      throw new UncheckedIOException(cause);
    }
  }

  /** Configures the administrator, who can create and rotate keys. */
  public ClavigerBuilder admin() {
    return ClavigerClient.builder().environment(readVariables("env"));
  }

  /** Configures a program that can use the keys of the tenant {@code default}. */
  public ClavigerBuilder app() {
    return ClavigerClient.builder().environment(appEnvironment());
  }

  /** Returns the program's {@code CLAVIGER_*} variables. */
  public Map<String, String> appEnvironment() {
    return readVariables("env-app");
  }

  @Override
  public void close() {
    stop();
    try {
      Runtime.getRuntime().removeShutdownHook(shutdownHook);
    } catch (IllegalStateException jvmIsExiting) {
      // Spring closes its beans in a shutdown hook of its own.
    }
  }

  private synchronized void stop() {
    process.destroyForcibly().onExit().join();
    if (Files.exists(folder)) {
      deleteFolder();
    }
  }

  private void deleteFolder() {
    try (var paths = Files.walk(folder)) {
      paths.sorted(Comparator.reverseOrder()).forEach(path -> path.toFile().delete());
    } catch (IOException cause) {
      throw new UncheckedIOException(cause);
    }
  }

  private Map<String, String> readVariables(String file) {
    try {
      var variables = new HashMap<String, String>();
      for (var match = VARIABLE.matcher(Files.readString(folder.resolve("data").resolve(file))); match.find(); ) {
        variables.put(match.group(1), match.group(2).replaceAll("'([^']*)'|\\\\(.)", "$1$2"));
      }
      return variables;
    } catch (IOException cause) {
      throw new UncheckedIOException(cause);
    }
  }
}
