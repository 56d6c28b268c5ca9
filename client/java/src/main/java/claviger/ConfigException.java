package claviger;

/** The client's addresses or files are missing or wrong, or the client is closed. */
public final class ConfigException extends ClavigerException {
  private static final long serialVersionUID = 1;

  public ConfigException(String message) {
    super("config", message);
  }
}
