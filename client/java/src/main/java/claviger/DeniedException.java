package claviger;

/** The program lacks a right, or the node does not accept its certificate or token. Ask an administrator. */
public final class DeniedException extends ClavigerException {
  private static final long serialVersionUID = 1;

  public DeniedException(String reason, String message) {
    super(reason, message);
  }
}
