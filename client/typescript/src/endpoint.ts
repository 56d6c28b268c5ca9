// One configured address and its connection. Behind a load balancer or a DNS name, each connection may lead to another node.

import { lookup } from "node:dns/promises";
import { connectivityState } from "@grpc/grpc-js";
import type { Address } from "./config.js";
import type { Reloading, TlsFiles } from "./credentials.js";
import { CONNECT_TIMEOUT_MS, dialAny, type Dialed, DialTimeout } from "./dial.js";
import { ClavigerError, UnavailableError } from "./errors.js";

/** A node that has a request and answers no call for this long counts as silent, and the next one is asked beside it. */
export const HEDGE_DELAY_MS = 300;
/** A connection is given up for its silence only after this long without an answer. */
export const SILENCE_MS_MAX = 1_000;
/** After its budget, an address gets one reconnect per interval, so that a sealed cluster is not flooded with handshakes. */
export const RECONNECT_INTERVAL_MS = 1_000;
/** A random balancer picks the one sealed node of three this often in 1 of 6,561 cases. */
const ONLY_ADDRESS_RECONNECTS_MAX = 8;
/** Enough to take a round-robin balancer through three nodes. */
const RECONNECTS_MAX = 2;

/** What the endpoints of one client have in common. */
export interface Shared {
  tls: Reloading<TlsFiles>;
  token: Reloading<string> | undefined;
  domain: string | undefined;
  hasOneAddress: boolean;
  connections: Set<Connection>;
}

/** Calls share a connection from the start of its dial. It closes when its endpoint and all its calls have released it. */
export class Connection {
  readonly files: TlsFiles;
  /** Resolves when `dialed` or `failure` is set. */
  readonly settled: Promise<void>;
  dialed: Dialed | undefined;
  failure: ClavigerError | undefined;
  answeredAt = -Infinity;
  users = 1;
  readonly #closed = new AbortController();

  constructor(readonly endpoint: Endpoint) {
    this.files = endpoint.shared.tls.get();
    endpoint.shared.connections.add(this);
    this.settled = this.#dial();
  }

  async #dial(): Promise<void> {
    const { address, shared } = this.endpoint;
    try {
      const ips = await this.endpoint.listIps();
      this.dialed = await dialAny(ips, { address, files: this.files, domain: shared.domain }, this.#closed.signal);
      if (this.#closed.signal.aborted) this.dialed.close();
    } catch (error) {
      this.failure = error instanceof ClavigerError ? error : new UnavailableError(`cannot connect: ${String(error)}`, "unreachable");
    }
  }

  get isDialing(): boolean {
    return !this.dialed && !this.failure;
  }

  get isReady(): boolean {
    return this.dialed?.stub.getChannel().getConnectivityState(false) === connectivityState.READY;
  }

  release(): void {
    if (--this.users === 0) this.close();
  }

  close(): void {
    this.endpoint.shared.connections.delete(this);
    this.#closed.abort();
    this.dialed?.close();
  }
}

export class Endpoint {
  #current: Connection | undefined;
  #ips: string[] = [];
  #failedIp = "";
  #answeredAt = -Infinity;
  #canceledWaitMs = 0;
  #budgetFullAt = 0;

  constructor(readonly address: Address, readonly shared: Shared) {}

  /** Returns the addresses in the order in which to dial them. While DNS fails, it uses the last answer. */
  async listIps(): Promise<string[]> {
    try {
      const timeout = new Promise<never>((_, reject) => setTimeout(() => reject(new DialTimeout()), CONNECT_TIMEOUT_MS).unref());
      const found = await Promise.race([lookup(this.address.host, { all: true }), timeout]);
      this.#ips = [...new Set(found.map(({ address }) => address))];
    } catch (error) {
      if (this.#ips.length === 0) throw error;
    }

    // In a sorted ring every address gets its turn, even if DNS shuffles its answers.
    const ring = this.#ips.toSorted();
    const next = ring.indexOf(this.#failedIp) + 1;
    return next > 0 ? [...ring.slice(next), ...ring.slice(0, next)] : this.#ips;
  }

  /** Returns the current connection, or starts a new one. The caller must release it. */
  acquire(mustBeNew = false): Connection {
    if (!this.#current || mustBeNew || !(this.#current.isDialing || this.#current.isReady)) {
      this.#current?.release();
      this.#current = new Connection(this);
    }
    this.#current.users++;
    return this.#current;
  }

  get isAnswering(): boolean {
    return performance.now() - this.#answeredAt < SILENCE_MS_MAX;
  }

  get reconnectBudget(): number {
    return Math.max(this.shared.hasOneAddress ? ONLY_ADDRESS_RECONNECTS_MAX : RECONNECTS_MAX, this.#ips.length);
  }

  recordAnswer(connection: Connection): void {
    this.#answeredAt = connection.answeredAt = performance.now();
    this.#canceledWaitMs = 0;
  }

  /** Returns whether the node now counts as silent. The waits add up, because a program that aborts early never reaches a hedge. */
  recordCanceledWait(waitMs: number): boolean {
    this.#canceledWaitMs += waitMs;
    if (this.#canceledWaitMs < HEDGE_DELAY_MS || this.isAnswering) return false;

    this.#canceledWaitMs = 0;
    return true;
  }

  /** `forget` with a rate limit that all calls share. Returns whether the next attempt gets another connection. */
  leave(connection: Connection): boolean {
    const spentMs = Math.max(this.#budgetFullAt - performance.now(), 0) + RECONNECT_INTERVAL_MS;
    if (this.#current === connection && spentMs <= this.reconnectBudget * RECONNECT_INTERVAL_MS) {
      this.#budgetFullAt = performance.now() + spentMs;
      this.forget(connection);
    }
    return this.#current !== connection;
  }

  /** Makes the next call open a new connection. Calls in flight keep this one. */
  forget(connection: Connection): void {
    if (this.#current !== connection) return;

    if (!connection.isDialing) this.#failedIp = connection.dialed?.ip ?? "";
    this.#current = undefined;
    connection.release();
  }
}
