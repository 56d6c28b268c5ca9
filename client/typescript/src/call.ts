// One logical call: which node is asked next, when a second one is asked beside a silent one, and when to give up.

import { Attempt, type Failure, type Outcome, type Send } from "./attempt.js";
import { DialTimeout } from "./dial.js";
import { type Endpoint, HEDGE_DELAY_MS, RECONNECT_INTERVAL_MS, SILENCE_MS_MAX } from "./endpoint.js";
import { type ClavigerError, UnavailableError } from "./errors.js";

/** The first and the longest pause between two rounds through all nodes. */
const PAUSE_MS_MIN = 20;
const PAUSE_MS_MAX = 250;
/** The least time for one node while there are others to ask, but at most half of the whole time. */
const ATTEMPT_MS_MIN = 1_000;
/** The least time from the start of a call until a far node gets a request that a near node still has. */
const FAR_HEDGE_DELAY_MS = 1_000;
/** The call fails when nodes have reported a missing quorum for this long. The first of them had already waited for an election. */
const NO_QUORUM_MS_MAX = 2_500;
/** One call gives up this many silent connections to the client's only address. */
const SILENT_CONNECTIONS_MAX = 3;
/** Ordered by how much they say about the cluster. The empty one stands for all others. */
const CAUSES = ["unreachable", "deadline", "", "overloaded", "no_quorum", "not_founded", "sealed"];

const rank = (reason: string) => CAUSES.indexOf(CAUSES.includes(reason) ? reason : "");

export class Call<Answer> {
  /** The endpoint whose answer or refusal ended the call. */
  answeredBy: Endpoint | undefined;
  /** An endpoint that had stopped responding when the call ended. */
  silent: Endpoint | undefined;

  readonly #beganAt = performance.now();
  #pending: Attempt<Answer>[] = [];
  readonly #ended: [Attempt<Answer>, Outcome<Answer>][] = [];
  #wake: () => void = () => undefined;
  #abortion: { reason: unknown } | undefined;

  /** The endpoints that this round has not asked yet. */
  #round: Endpoint[];
  #isWorthRetry = false;
  #pauseMs = PAUSE_MS_MIN;
  #pausedUntil = 0;
  #noQuorumSince = Infinity;
  #silentConnections = 0;
  #cause: ClavigerError | undefined;
  #localRefusal: ClavigerError | undefined;
  readonly #history = new Map<Endpoint, { message: string; redials: number }>();

  /** `retry` is the name of a RetryPolicy, without its prefix. */
  constructor(
    private readonly order: readonly Endpoint[],
    private readonly retry: string,
    private readonly deadline: number,
    private readonly send: Send<Answer>,
  ) {
    this.#round = [...order];
  }

  abort(reason: unknown): void {
    this.#abortion ??= { reason };
    this.#wake();
  }

  async run(): Promise<Answer> {
    try {
      for (;;) {
        for (const [attempt, outcome] of this.#ended.splice(0)) {
          const { endpoint } = attempt.connection;
          this.#pending = this.#pending.filter((other) => other !== attempt);
          const error = "error" in outcome && this.#recordFailure(endpoint, outcome);
          if (error || "answer" in outcome) this.answeredBy = endpoint;
          if (error) throw error;
          if ("answer" in outcome) return outcome.answer;
        }
        if (this.#abortion) throw this.#abortion.reason;

        const waitMs = this.#advance();
        if (waitMs <= 0) continue;

        let timer: NodeJS.Timeout | undefined;
        await new Promise<void>((resolve) => {
          this.#wake = resolve;
          // After a busy event loop, timers run before the answers that have arrived. setImmediate lets the answers go first.
          if (waitMs < Infinity) timer = setTimeout(() => setImmediate(resolve), Math.ceil(waitMs));
        });
        clearTimeout(timer);
      }
    } finally {
      for (const attempt of this.#pending) {
        if (attempt.cancel()) this.silent = attempt.connection.endpoint;
      }
    }
  }

  /** Takes the next step if it is due. Returns the time until the next check. */
  #advance(): number {
    const now = performance.now();
    const hasTime = now < this.deadline;
    const mayHedge = this.retry === "ALWAYS";

    if (this.#round.length === 0 && this.#isWorthRetry && now - this.#noQuorumSince < NO_QUORUM_MS_MAX) {
      this.#round = this.order.filter((endpoint) => !this.#isPending(endpoint));
      this.#isWorthRetry = false;
      // The pause is random, so that clients that failed together do not retry together.
      this.#pausedUntil = Math.min(now + (this.#pauseMs * (1 + Math.random())) / 2, this.deadline);
      this.#pauseMs = Math.min(2 * this.#pauseMs, PAUSE_MS_MAX);
    }

    const [next] = this.#round;
    const newest = this.#pending.at(-1);
    if (hasTime && next && (!newest || mayHedge)) {
      const waitMs = Math.max(this.#pausedUntil, this.#findHedgeTime(next)) - now;
      if (waitMs <= 0) this.#begin(next, now);
      return waitMs;
    }
    if (!newest) throw this.#giveUp();
    if (hasTime && mayHedge && this.#mayLeaveSilentConnection() && !newest.isAbandoned) return this.#abandonWhenSilent(newest, now);
    return Infinity;
  }

  /** Limits the time for one node, so that a hanging one leaves time for the others. A very short time is not divided. */
  #begin(endpoint: Endpoint, now: number): void {
    const wholeMs = this.deadline - this.#beganAt;
    const shareMs = Math.max(Math.min(ATTEMPT_MS_MIN, wholeMs / 2), wholeMs / 3, HEDGE_DELAY_MS);
    const isOnce = this.retry === "ONLY_IF_UNSENT";
    const deadline = isOnce || this.order.length === 1 ? this.deadline : Math.min(this.deadline, now + shareMs);

    const attempt: Attempt<Answer> = new Attempt(endpoint.acquire(isOnce), deadline, this.send, (outcome) => {
      this.#ended.push([attempt, outcome]);
      this.#wake();
    });
    this.#pending.push(attempt);
    this.#round.shift();
  }

  #isPending(endpoint: Endpoint): boolean {
    return this.#pending.some((attempt) => attempt.connection.endpoint === endpoint && !attempt.isAbandoned);
  }

  /** When all pending nodes count as silent. A busy node keeps answering some calls, so overload does not multiply the load. */
  #findHedgeTime(next: Endpoint): number {
    let time = 0;
    for (const { beganAt, connection } of this.#pending) {
      time = Math.max(time, beganAt + HEDGE_DELAY_MS, connection.answeredAt + HEDGE_DELAY_MS);
      if (next.address.isFar && !connection.endpoint.address.isFar) time = Math.max(time, this.#beganAt + FAR_HEDGE_DELAY_MS);
    }
    return time;
  }

  /** With several addresses, the next address takes over from a silent one instead. */
  #mayLeaveSilentConnection(): boolean {
    return this.order.length === 1 && this.#silentConnections < SILENT_CONNECTIONS_MAX;
  }

  #abandonWhenSilent(attempt: Attempt<Answer>, now: number): number {
    const { connection } = attempt;
    // The wait doubles, because the call may just be slow, and each copy slows it further.
    const waitMs = Math.max(attempt.beganAt, connection.answeredAt) + (SILENCE_MS_MAX << this.#silentConnections) - now;
    if (waitMs > 0) return waitMs;
    if (!connection.endpoint.leave(connection)) return RECONNECT_INTERVAL_MS;

    attempt.isAbandoned = true;
    this.#silentConnections++;
    this.#requeue(connection.endpoint);
    return 0;
  }

  /** Asks an address again in this round, after the other addresses of its region. */
  #requeue(endpoint: Endpoint): void {
    const otherRegion = this.#round.findIndex((other) => other.address.isFar !== endpoint.address.isFar);
    this.#round.splice(otherRegion < 0 ? this.#round.length : otherRegion, 0, endpoint);
  }

  /** Returns an error if the failure ends the call. */
  #recordFailure(endpoint: Endpoint, { error, wasSent, isBroken, isLocal, shouldRedial }: Failure): ClavigerError | undefined {
    if (isLocal) {
      this.#localRefusal = error;
      return undefined;
    }
    if (error.kind !== "unavailable") return error;
    if (this.retry === "ONLY_IF_UNSENT" && wasSent) {
      const isUnknown = error.reason === "unreachable";
      return isUnknown ? new UnavailableError("the connection broke, and the call may or may not have been carried out", "unknown") : error;
    }

    const history = { message: error.message, redials: this.#history.get(endpoint)?.redials ?? 0 };
    this.#history.set(endpoint, history);
    if (!this.#cause || rank(error.reason) >= rank(this.#cause.reason)) this.#cause = error;
    if (error.reason === "no_quorum") this.#noQuorumSince = Math.min(this.#noQuorumSince, performance.now());
    // Waiting is useless if every node is sealed, not initialized or unreachable.
    if (wasSent || isBroken) this.#isWorthRetry = true;

    if (this.#isPending(endpoint) || this.#round.includes(endpoint)) return undefined;
    if (shouldRedial && history.redials < endpoint.reconnectBudget) {
      history.redials++;
      this.#requeue(endpoint);
    } else if (error instanceof DialTimeout && this.#mayLeaveSilentConnection()) {
      this.#silentConnections++;
      this.#requeue(endpoint);
    }
    return undefined;
  }

  #giveUp(): ClavigerError {
    const cause = this.#cause;
    if (this.#localRefusal && (!cause || rank(cause.reason) <= rank("deadline"))) return this.#localRefusal;
    if (!cause) return new UnavailableError("the deadline had passed before the call", "deadline");

    const failures = [...this.#history].map(([endpoint, { message }]) => `${endpoint.address.text}: ${message}`);
    return new UnavailableError(failures.join("; "), cause.reason, cause.metadata);
  }
}
