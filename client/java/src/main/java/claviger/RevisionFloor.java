package claviger;

import io.grpc.Deadline;
import java.util.concurrent.TimeUnit;

/** The revision that reads ask for: the newest one seen, unless only cut-off nodes answer and they lack it. */
final class RevisionFloor {
  private long newestSeen;
  /** The program has asked for this revision, so it is never given up. */
  private long required;
  private Deadline givenUpAt;

  synchronized long newestSeen() {
    return newestSeen;
  }

  synchronized long minRevision() {
    return givenUpAt != null && givenUpAt.isExpired() ? required : newestSeen;
  }

  synchronized void require(long revision) {
    required = Math.max(required, revision);
    newestSeen = Math.max(newestSeen, revision);
  }

  /** A new revision restores the floor, because its node lacks nothing that the client has seen. */
  synchronized void observe(long revision) {
    if (revision > newestSeen) {
      newestSeen = revision;
      restore();
    }
  }

  synchronized void restore() {
    givenUpAt = null;
  }

  /** A cut-off node lacks the revision. Current nodes now have one second to answer instead. */
  synchronized void recordRefusal() {
    if (givenUpAt == null) {
      givenUpAt = Deadline.after(1, TimeUnit.SECONDS);
    }
  }
}
