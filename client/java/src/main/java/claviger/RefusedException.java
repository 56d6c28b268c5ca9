package claviger;

/** The node refused the call, and would refuse it again. Fix the call. */
public final class RefusedException extends ClavigerException {
  private static final long serialVersionUID = 1;

  public RefusedException(String reason, String message) {
    super(reason, message);
  }
}
