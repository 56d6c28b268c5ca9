// Why a call failed, sorted by who must act.

import { status as Code } from "@grpc/grpc-js";

type Metadata = Readonly<Record<string, string>>;

/** Decide by the class, `reason` and `detail`. The message is for people, and may change. */
export abstract class ClavigerError extends Error {
  abstract readonly kind: "refused" | "denied" | "unavailable" | "broken" | "config";
  /** The exact cause, if the node names one. */
  readonly detail: string | undefined;

  /** docs/errors.md lists the reasons and the metadata. The reason may be empty. */
  constructor(message: string, readonly reason = "", readonly metadata: Metadata = {}) {
    super(message);
    this.name = new.target.name;
    this.detail = metadata.detail;
  }
}

/** Fix the call. */
export class RefusedError extends ClavigerError {
  readonly kind = "refused";
}

/** Ask an administrator: the certificate or token is not accepted, or lacks a right. */
export class DeniedError extends ClavigerError {
  readonly kind = "denied";
}

/** Retry later. The cluster may still have applied a change. */
export class UnavailableError extends ClavigerError {
  readonly kind = "unavailable";
}

/** Tell an operator that a node has failed. */
export class BrokenError extends ClavigerError {
  readonly kind = "broken";
}

/** Fix the client's configuration. */
export class ConfigError extends ClavigerError {
  readonly kind = "config";
}

export function classify(code: Code, message: string, reason = "", metadata: Metadata = {}): ClavigerError {
  switch (code) {
    case Code.UNAVAILABLE:
    case Code.DEADLINE_EXCEEDED:
      return new UnavailableError(message, reason, metadata);
    case Code.PERMISSION_DENIED:
    case Code.UNAUTHENTICATED:
      return new DeniedError(message, reason, metadata);
    case Code.RESOURCE_EXHAUSTED:
      return reason === "" || reason === "overloaded"
        ? new UnavailableError(message, "overloaded", metadata)
        : new RefusedError(message, reason, metadata);
    case Code.INVALID_ARGUMENT:
    case Code.NOT_FOUND:
    case Code.ALREADY_EXISTS:
    case Code.FAILED_PRECONDITION:
    case Code.ABORTED:
    case Code.OUT_OF_RANGE:
      return new RefusedError(message, reason, metadata);
    case Code.UNIMPLEMENTED:
      return new RefusedError(message || "the node does not know this call: upgrade it", reason || "unimplemented", metadata);
    default:
      return new BrokenError(message, reason, metadata);
  }
}

export function unreadableAnswer(): BrokenError {
  return new BrokenError("this release of the library cannot read the node's answer", "broken");
}

export function hasReason(error: unknown, reason: string): boolean {
  return error instanceof ClavigerError && error.reason === reason;
}
