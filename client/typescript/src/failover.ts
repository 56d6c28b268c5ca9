// The order in which calls ask the endpoints, and the health checks that change it.

import { Metadata } from "@grpc/grpc-js";
import type { Limits } from "./arguments.js";
import { Attempt, type Send, type Sending } from "./attempt.js";
import { Call } from "./call.js";
import { type Config, parseAddresses } from "./config.js";
import { loadTlsFiles, loadToken, Reloading } from "./credentials.js";
import { CONNECT_TIMEOUT_MS } from "./dial.js";
import { Endpoint, type Shared } from "./endpoint.js";
import { ConfigError, UnavailableError } from "./errors.js";
import { decode, encode, findType } from "./messages.js";

const DEFAULT_DEADLINE_MS = 10_000;
/** While a far or cut-off node answers, the client checks this often whether a better one can answer again. */
const PROBE_INTERVAL_MS = 10_000;
const HSM_CHECK_INTERVAL_MS = 100;
/** At the first check, the node may still be checking the caller's right. */
const HSM_DENIALS_MAX = 2;
const SERVING = 1;
const NOT_SERVING = 2;

export const asIs = (bytes: Buffer) => bytes;

export interface Reply {
  bytes: Buffer;
  isCutOff: boolean;
}

export function sendBytes(path: string, request: Buffer): Send<Reply> {
  return ({ stub, headers, deadline }, done) => {
    let isCutOff = false;
    const call = stub.makeUnaryRequest(path, asIs, asIs, request, headers, { deadline }, (error, bytes) => {
      done(error, bytes && { bytes, isCutOff });
    });
    call.on("metadata", (received: Metadata) => (isCutOff = received.get("claviger-cut-off").length > 0));
    return () => call.cancel();
  };
}

const checkHealth = (service: string) => sendBytes("/grpc.health.v1.Health/Check", encode(findType("HealthRequest"), { service }));

function readHealth(reply: Reply | undefined): number | undefined {
  try {
    return reply && decode<{ status: number }>(findType("HealthResponse"), reply.bytes).status;
  } catch {
    return undefined;
  }
}

/** Keeps a connection from counting as silent while its node waits for an HSM. A second request would only double the HSM's work. */
export function watchHsmWait(sending: Sending): () => void {
  let denials = 0;
  let isStopped = false;

  const timer = setTimeout(() => {
    if (!sending.connection.isReady) return;
    checkHealth("claviger.hsm.waiting")({ ...sending, headers: new Metadata() }, (_, reply) => {
      if (readHealth(reply) === SERVING) sending.connection.answeredAt = performance.now();
      else denials++;
      if (!isStopped && denials < HSM_DENIALS_MAX) timer.refresh();
    });
  }, HSM_CHECK_INTERVAL_MS);

  return () => {
    isStopped = true;
    clearTimeout(timer);
  };
}

export class Failover {
  readonly deadlineMs: number;
  readonly #shared: Shared;
  /** The near endpoints, then the far ones. */
  readonly #endpoints: Endpoint[];
  /** The endpoint that answered last, the others of its region, then the other region. */
  #order: Endpoint[];
  #nextProbeAt = 0;
  #isClosed = false;
  readonly #calls = new Set<Call<unknown>>();
  /** One listener serves all calls with the same signal, because Node warns about more than ten. */
  readonly #callsBySignal = new WeakMap<AbortSignal, Set<Call<unknown>>>();

  constructor(config: Config) {
    const { caFile, certFile, keyFile, tokenFile, domain } = config;
    const addresses = parseAddresses(config.addr);
    const tls = new Reloading([caFile, certFile, keyFile], () => loadTlsFiles(config));
    const token = tokenFile ? new Reloading([tokenFile], () => loadToken(tokenFile)) : undefined;
    this.#shared = { tls, token, domain, hasOneAddress: addresses.length === 1, connections: new Set() };
    this.deadlineMs = config.deadlineMs ?? DEFAULT_DEADLINE_MS;

    // The order in a region is random, so that many clients spread over the nodes.
    const ranked = addresses.map((address) => ({ address, rank: Number(address.isFar) + Math.random() }));
    this.#endpoints = ranked.sort((a, b) => a.rank - b.rank).map(({ address }) => new Endpoint(address, this.#shared));
    this.#order = this.#endpoints;
  }

  close(): void {
    this.#isClosed = true;
    for (const call of this.#calls) call.abort(new ConfigError("the client was closed during the call; a change may have been made"));
    for (const connection of this.#shared.connections) connection.close();
  }

  /** Sends a request until a node answers, no node can answer, or the deadline has passed. */
  async run<Answer>(retry: string, { deadline, signal }: Limits, send: Send<Answer>): Promise<Answer> {
    signal?.throwIfAborted();
    if (this.#isClosed) throw new ConfigError("the client is closed");

    const order = this.#order;
    const call = new Call(order, retry, deadline ?? performance.now() + this.deadlineMs, send);
    const signaled = signal && this.#watchSignal(signal).add(call as Call<unknown>);
    this.#calls.add(call as Call<unknown>);

    try {
      return await call.run();
    } catch (error) {
      // The next call begins with nodes that this one may have had no time to ask.
      const [first, second] = order;
      if (error instanceof UnavailableError && order === this.#order && first && second && !first.isAnswering) {
        this.#prefer(order.find((other) => other.address.isFar !== first.address.isFar) ?? second);
      }
      throw error;
    } finally {
      signaled?.delete(call as Call<unknown>);
      this.#calls.delete(call as Call<unknown>);
      if (!call.answeredBy && call.silent) this.skip(call.silent);
      if (call.answeredBy && call.answeredBy !== order[0]) this.#prefer(call.answeredBy);
      if (call.answeredBy?.address.isFar) this.probe("near");
    }
  }

  #watchSignal(signal: AbortSignal): Set<Call<unknown>> {
    const known = this.#callsBySignal.get(signal);
    if (known) return known;

    const calls = new Set<Call<unknown>>();
    this.#callsBySignal.set(signal, calls);
    signal.addEventListener("abort", () => calls.forEach((call) => call.abort(signal.reason)), { once: true });
    return calls;
  }

  #prefer(endpoint: Endpoint): void {
    const ours = this.#endpoints.filter((other) => other.address.isFar === endpoint.address.isFar);
    const others = this.#endpoints.filter((other) => !ours.includes(other));
    const index = ours.indexOf(endpoint);
    this.#order = [...ours.slice(index), ...ours.slice(0, index), ...others];
  }

  /** Makes calls begin at the next address. */
  skip(endpoint: Endpoint): void {
    this.#prefer(this.#endpoints[(this.#endpoints.indexOf(endpoint) + 1) % this.#endpoints.length] ?? endpoint);
  }

  /** Looks for a node with current data in the background, so that a silent node does not delay calls. */
  probe(scope: "near" | "all"): void {
    if (this.#isClosed || performance.now() < this.#nextProbeAt) return;
    this.#nextProbeAt = performance.now() + PROBE_INTERVAL_MS;
    let hasNearNode = false;

    for (const endpoint of this.#endpoints.filter(({ address }) => scope === "all" || !address.isFar)) {
      const connection = endpoint.acquire();
      new Attempt(connection, performance.now() + CONNECT_TIMEOUT_MS, checkHealth("claviger.v1.Crypto"), (outcome) => {
        const health = "answer" in outcome && !outcome.answer.isCutOff ? readHealth(outcome.answer) : undefined;
        if (health === NOT_SERVING) endpoint.leave(connection);
        if (health !== SERVING || (endpoint.address.isFar && hasNearNode)) return;

        hasNearNode = !endpoint.address.isFar;
        this.#prefer(endpoint);
      });
    }
  }
}
