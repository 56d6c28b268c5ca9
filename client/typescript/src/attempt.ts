// One attempt of a call on one connection, and what its failure means.

import { type Client as Stub, Metadata, type ServiceError, status as Code } from "@grpc/grpc-js";
import { DialTimeout } from "./dial.js";
import type { Connection } from "./endpoint.js";
import { type ClavigerError, classify, DeniedError, UnavailableError } from "./errors.js";
import { decode, findType } from "./messages.js";

const TOKEN_REREAD_MS = 1_000;
/** With these reasons, the node has certainly done nothing. */
const UNSENT_REASONS = ["sealed", "not_founded", "leaving"];
/** Another node would give the same answer. */
const CLUSTER_WIDE_REASONS = ["", "contended", "members_moving", "not_taken", "unknown"];

export interface Sending {
  connection: Connection;
  stub: Stub;
  headers: Metadata;
  /** On the clock of `Date.now()`, as gRPC wants it. */
  deadline: number;
}

/** Sends a request once, and calls `done` later. Returns a function that cancels the request. */
export type Send<Answer> = (sending: Sending, done: (error: ServiceError | null, answer?: Answer) => void) => () => void;

export interface Failure {
  error: ClavigerError;
  /** The node may have carried the call out. */
  wasSent?: boolean;
  /** The connection is lost, and a new one may work. */
  isBroken?: boolean;
  /** Only this node refuses, and another one may not. */
  isLocal?: boolean;
  /** The node has reported a problem that other nodes may not have, such as `sealed` or `no_quorum`. */
  isNodeUnavailable?: boolean;
  /** Nothing was done, and the next connection may lead to another node. */
  shouldRedial?: boolean;
}

export type Outcome<Answer> = { answer: Answer } | Failure;

/** Returns nothing for a status that gRPC made itself. */
export function readErrorInfo(status: ServiceError): { reason: string; metadata: Record<string, string> } | undefined {
  const [bytes] = status.metadata.get("grpc-status-details-bin");
  if (!Buffer.isBuffer(bytes)) return undefined;

  try {
    const { details } = decode<{ details: { typeUrl: string; value: Buffer }[] }>(findType("RpcStatus"), bytes);
    const info = details.find(({ typeUrl }) => typeUrl.endsWith("/google.rpc.ErrorInfo"));
    return info && decode(findType("RpcErrorInfo"), info.value);
  } catch {
    return undefined;
  }
}

export function explainStatus(status: ServiceError, connection: Connection): Failure {
  const { code } = status;
  const info = readErrorInfo(status);
  const error = classify(code, status.details, info?.reason, info?.metadata);

  if (info) {
    // With `revision`, the node never had a revision that the client has seen.
    const isLocal = "revision" in info.metadata;
    const isNodeUnavailable = code === Code.UNAVAILABLE && !CLUSTER_WIDE_REASONS.includes(info.reason);
    return { error, isLocal, isNodeUnavailable, wasSent: !UNSENT_REASONS.includes(info.reason) };
  }
  if (code === Code.UNIMPLEMENTED) {
    const hasToken = connection.endpoint.shared.token !== undefined;
    return { error: hasToken ? new DeniedError("this call needs a certificate, not a token", "denied") : error, isLocal: true };
  }
  // After a timeout, the connection may hang together with its node.
  if (code === Code.DEADLINE_EXCEEDED || (code === Code.CANCELLED && connection.isReady)) {
    const isBroken = !connection.endpoint.isAnswering;
    return { error: new UnavailableError("the node did not answer in time", "deadline"), wasSent: true, isBroken };
  }
  if (code === Code.UNAVAILABLE || (error.kind === "broken" && !connection.isReady)) {
    return { error: new UnavailableError("the connection broke", "unreachable"), wasSent: true, isBroken: true };
  }
  return { error, wasSent: true };
}

/** Takes over one use of the connection, and releases it at its end. It calls `report` once and later, unless it is canceled. */
export class Attempt<Answer> {
  readonly beganAt = performance.now();
  /** Its connection was given up as silent, but an answer still counts. */
  isAbandoned = false;
  #hasEnded = false;
  #token: string | undefined;
  #stop: () => void;

  constructor(
    readonly connection: Connection,
    private readonly deadline: number,
    private readonly send: Send<Answer>,
    private readonly report: (outcome: Outcome<Answer>) => void,
  ) {
    if (connection.dialed) {
      this.#stop = this.#send(connection.dialed.stub);
      return;
    }

    const timer = setTimeout(() => this.#fail({ error: new DialTimeout() }), deadline - this.beganAt);
    this.#stop = () => clearTimeout(timer);
    void connection.settled.then(() => {
      clearTimeout(timer);
      if (connection.failure) this.#fail({ error: connection.failure, isLocal: connection.failure.kind === "denied" });
      if (connection.dialed && !this.#hasEnded) this.#stop = this.#send(connection.dialed.stub);
    });
  }

  /** Returns whether the node now counts as silent. */
  cancel(): boolean {
    if (this.#hasEnded) return false;
    this.#hasEnded = true;
    this.#stop();

    const { connection } = this;
    const isSilent = connection.endpoint.recordCanceledWait(performance.now() - this.beganAt);
    // A dial has its own timeout, and may be about to reach another address.
    if (isSilent && !connection.isDialing) connection.endpoint.leave(connection);
    connection.release();
    return isSilent;
  }

  #send(stub: Stub): () => void {
    const { connection } = this;
    if (!connection.isReady) {
      queueMicrotask(() => this.#fail({ error: new UnavailableError("the connection broke", "unreachable"), isBroken: true }));
      return () => undefined;
    }

    const headers = new Metadata();
    this.#token = connection.endpoint.shared.token?.get(TOKEN_REREAD_MS);
    if (this.#token) headers.set("authorization", `Bearer ${this.#token}`);
    const deadline = Date.now() + Math.ceil(this.deadline - performance.now());

    return this.send({ connection, stub, headers, deadline }, (status, answer) => {
      if (this.#hasEnded) return;
      if (status) return this.#failWithStatus(status);

      connection.endpoint.recordAnswer(connection);
      this.#end({ answer: answer as Answer });
    });
  }

  #failWithStatus(status: ServiceError): void {
    const { connection } = this;
    const { tls, token } = connection.endpoint.shared;
    let failure = explainStatus(status, connection);

    if (failure.error.kind === "denied") {
      const isRenewed = token ? token.get() !== this.#token : tls.get().own?.fingerprint256 !== connection.files.own?.fingerprint256;
      const { problem } = token ?? tls;
      if (problem) failure.error.message += `; these are earlier credentials, because their file cannot be used now (${problem})`;
      if (isRenewed) failure = { error: new UnavailableError(failure.error.message), isBroken: true };
    }

    // A node closes the connection after a refused token.
    if (failure.isBroken || status.code === Code.UNAUTHENTICATED) connection.endpoint.forget(connection);
    this.#fail(failure);
  }

  #fail(failure: Failure): void {
    if (this.#hasEnded) return;

    const isRefusedDial = failure.error.reason === "unreachable" && !failure.wasSent && !(failure.error instanceof DialTimeout);
    if (failure.isNodeUnavailable || isRefusedDial) {
      failure.shouldRedial = this.connection.endpoint.leave(this.connection) && !failure.wasSent;
    }
    this.#end(failure);
  }

  #end(outcome: Outcome<Answer>): void {
    this.#hasEnded = true;
    this.connection.release();
    this.report(outcome);
  }
}
