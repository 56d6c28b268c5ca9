package claviger;

/** A node has failed. Tell an operator. */
public final class BrokenException extends ClavigerException {
  private static final long serialVersionUID = 1;

  public BrokenException(String reason, String message) {
    super(reason, message);
  }
}
