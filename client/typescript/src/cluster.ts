// Sends the API's messages. It adds `request_id` and `min_revision`, and chooses the retry policy.

import { randomBytes } from "node:crypto";
import { Readable, type Writable } from "node:stream";
import { type ServiceError, status as Code } from "@grpc/grpc-js";
import { type Long, Type } from "protobufjs/light";
import { checkOptions, type Limits } from "./arguments.js";
import { explainStatus, readErrorInfo, type Send, type Sending } from "./attempt.js";
import type { Config } from "./config.js";
import { unreadableAnswer } from "./errors.js";
import { asIs, Failover, type Reply, sendBytes, watchHsmWait } from "./failover.js";
import type { CreateKeyWithOptionsRequest, Stubs } from "./generated/v1.js";
import { decode, encode, fromLong, type Method, METHODS, toLong, toWire, type Wire } from "./messages.js";
import type { CallOptions, Inputs } from "./types.js";

/** After a cut-off node has refused the client's revision, current nodes have this long to answer instead. */
const CURRENT_NODE_WAIT_MS = 1_000;
/** A cut-off node replaces these codes with UNAVAILABLE. */
const CODES_OF_CURRENT_NODES = [Code.NOT_FOUND, Code.FAILED_PRECONDITION, Code.PERMISSION_DENIED];
const SIGNING_METHODS = ["Crypto/Sign", "Crypto/SignVersion", "Crypto/SignWithOptions", "Crypto/BatchSign"];

const max = (a: bigint, b: bigint) => (a > b ? a : b);
const lowerFirst = (name: string) => name.charAt(0).toLowerCase() + name.slice(1);

/** Also looks into a request that wraps another, such as SignWithOptionsRequest. */
function findReadOptions(type: Type, wire: Wire): { minRevision?: Long } | undefined {
  if (type.fields.read) return (wire.read ??= {});

  const inner = type.fields.request?.resolvedType;
  return inner instanceof Type && wire.request ? findReadOptions(inner, wire.request as Wire) : undefined;
}

/** A second node would spend seconds on an RSA key too, or would generate another key in the HSM. */
export function chooseRetry(method: Method, request: Buffer): string {
  if (method.name !== "Keys/CreateKey" && method.name !== "Keys/CreateKeyWithOptions") return method.retry;

  const creation = decode<Partial<CreateKeyWithOptionsRequest> & { algorithm?: string }>(method.request, request);
  const isSlow = creation.protectionLevel === "PROTECTION_LEVEL_HSM" || (creation.key ?? creation).algorithm?.includes("RSA");
  return isSlow ? "SEQUENTIAL" : method.retry;
}

function decodeResponse<Response>(method: Method, bytes: Buffer): Response {
  try {
    return decode(method.response, bytes);
  } catch {
    throw unreadableAnswer();
  }
}

export class Cluster {
  readonly failover: Failover;
  revision = 0n;
  /** The program has asked for this revision, so the client never gives it up. */
  #required = 0n;
  #refusedAt = Infinity;

  constructor(config: Config) {
    this.failover = new Failover(config);
  }

  require(revision: bigint): void {
    this.#required = max(this.#required, revision);
    this.revision = max(this.revision, revision);
  }

  /** Takes `wire` over. */
  async call<Response>(method: Method, wire: Wire, limits: Limits): Promise<Response> {
    const read = findReadOptions(method.request, wire);
    const ownRevision = read?.minRevision ? fromLong(read.minRevision) : 0n;
    if (read) read.minRevision = toLong(max(ownRevision, this.revision));
    if (method.request.fields.requestId?.bytes && !(wire.requestId as Uint8Array | undefined)?.length) wire.requestId = randomBytes(16);
    // Encoded at once, because the caller may reuse its buffers.
    const request = encode(method.request, wire);

    const send: Send<Reply> = (sending, done) => {
      if (limits.traceId) sending.headers.set("x-request-id", limits.traceId);
      const isFloorGivenUp = read && performance.now() - this.#refusedAt >= CURRENT_NODE_WAIT_MS;
      const bytes = isFloorGivenUp ? this.#lowerRevision(method.request, request, ownRevision) : request;
      const stopWatching = SIGNING_METHODS.includes(method.name) ? watchHsmWait(sending) : undefined;

      return sendBytes(method.path, bytes)(sending, (status, reply) => {
        stopWatching?.();
        const isFromCurrentNode = status ? CODES_OF_CURRENT_NODES.includes(status.code) : !reply?.isCutOff;
        if (read && isFromCurrentNode) this.#refusedAt = Infinity;
        if (status && readErrorInfo(status)?.metadata.cut_off) this.#refusedAt = Math.min(this.#refusedAt, performance.now());
        done(status, reply);
      });
    };
    const reply = await this.failover.run(chooseRetry(method, request), limits, send);
    if (reply.isCutOff) this.failover.probe("all");

    const response = decodeResponse<Response & { revision?: bigint }>(method, reply.bytes);
    // A node reports its status without a quorum. That revision may be ahead of other nodes, so later reads must not wait for it.
    if (response.revision && response.revision > this.revision && method.name !== "Cluster/GetClusterStatus") {
      this.revision = response.revision;
      this.#refusedAt = Infinity;
    }
    return response;
  }

  #lowerRevision(type: Type, request: Buffer, ownRevision: bigint): Buffer {
    const wire = type.decode(request) as unknown as Wire;
    const read = findReadOptions(type, wire);
    if (read) read.minRevision = toLong(max(ownRevision, this.#required));
    return encode(type, wire);
  }

  /** The stream stays with the first node that accepts a connection, and is not retried. By default it has no deadline. */
  async *#stream(method: Method, input: unknown, options: CallOptions): AsyncGenerator<unknown> {
    const limits = checkOptions(options);
    const encodeRequest = (request: unknown) => encode(method.request, toWire(method.request, request));
    const requests = method.requestStream ? Readable.from(input as Inputs<Wire>).map(encodeRequest) : Readable.from([encodeRequest(input)]);

    const { connection, stub, headers } = await this.failover.run<Sending>("SEQUENTIAL", limits, (sending, done) => {
      sending.connection.users++;
      const turn = setImmediate(done, null, sending);
      return () => {
        clearImmediate(turn);
        sending.connection.release();
      };
    });

    if (limits.traceId) headers.set("x-request-id", limits.traceId);
    const deadline = Date.now() + (limits.deadline ?? Infinity) - performance.now();
    const call = stub.makeBidiStreamRequest(method.path, asIs, asIs, headers, { deadline });
    const cancel = () => call.cancel();
    limits.signal?.addEventListener("abort", cancel);
    // gRPC reports the cancellation as an error, also after the loop has ended.
    call.on("error", () => undefined);
    requests.on("error", cancel).pipe(call as Writable);

    try {
      for await (const bytes of call) yield decodeResponse(method, bytes as Buffer);
    } catch (error) {
      limits.signal?.throwIfAborted();
      if (requests.errored) throw requests.errored;
      if (!(error instanceof Error && "details" in error)) throw error;

      const failure = explainStatus(error as ServiceError, connection);
      if (failure.isNodeUnavailable || failure.isBroken) {
        connection.endpoint.leave(connection);
        this.failover.skip(connection.endpoint);
      }
      throw failure.error;
    } finally {
      limits.signal?.removeEventListener("abort", cancel);
      cancel();
      requests.destroy();
      connection.release();
    }
  }

  async #callForOneResponse(method: Method, input: unknown, options: CallOptions): Promise<unknown> {
    if (!method.requestStream) return this.call(method, toWire(method.request, input), checkOptions(options));

    let last: unknown;
    for await (const response of this.#stream(method, input, options)) last = response;
    return last;
  }

  createStubs(): Stubs {
    const stubs: Record<string, Record<string, unknown>> = {};
    for (const method of Object.values(METHODS)) {
      const [service = "", name = ""] = method.name.split("/").map(lowerFirst);
      (stubs[service] ??= {})[name] = (input: unknown, options: CallOptions = {}) =>
        method.responseStream ? this.#stream(method, input, options) : this.#callForOneResponse(method, input, options);
    }
    return stubs as unknown as Stubs;
  }
}
