package claviger;

/** No node could answer in time. Retry later. After a timeout, the cluster may still have applied a change. */
public final class UnavailableException extends ClavigerException {
  private static final long serialVersionUID = 1;

  public UnavailableException(String reason, String message) {
    super(reason, message);
  }
}
