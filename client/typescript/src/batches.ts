// Splits a batch of any length into requests that a node accepts.

import { type Limits, wrongType } from "./arguments.js";
import type { Cluster } from "./cluster.js";
import { type ClavigerError, classify, RefusedError, unreadableAnswer } from "./errors.js";
import type { ItemError } from "./generated/v1.js";
import type { Method, Wire } from "./messages.js";

const BATCH_ITEMS_MAX = 100;
const BATCH_BYTES_MAX = 3 << 20;
/** More than a field's tag and length, or than a number. */
const FIELD_BYTES_MAX = 12;
const COPY_BLOCK_BYTES = 32 << 10;

interface Part {
  requests: Wire[];
  bytes: number;
}

/** An upper bound. Names and contexts count too, so that a part also fits into one gRPC message. */
function estimateBytes(value: unknown): number {
  if (typeof value === "string") return FIELD_BYTES_MAX + 3 * value.length;
  if (ArrayBuffer.isView(value)) return FIELD_BYTES_MAX + value.byteLength;

  let bytes = FIELD_BYTES_MAX;
  if (Array.isArray(value)) {
    for (const inner of value) bytes += estimateBytes(inner);
  } else if (typeof value === "object") {
    for (const name in value) bytes += estimateBytes((value as Wire)[name]);
  }
  return bytes;
}

/** Most items are sent later. By then the caller may have reused or wiped its buffers. */
class ByteCopier {
  // An allocation for each item would cost a fifth of the rate, and Node's shared pool would expose the plaintexts.
  #block = new ArrayBuffer(0);
  #used = 0;

  copyFields(request: Wire): Wire {
    for (const name in request) {
      const value = request[name];
      if (ArrayBuffer.isView(value)) request[name] = this.#copy(value as Uint8Array);
    }
    return request;
  }

  #copy(bytes: Uint8Array): Uint8Array {
    if (this.#used + bytes.length > this.#block.byteLength) {
      this.#block = new ArrayBuffer(Math.max(bytes.length, COPY_BLOCK_BYTES));
      this.#used = 0;
    }

    const copy = Buffer.from(this.#block, this.#used, bytes.length);
    copy.set(bytes);
    this.#used += bytes.length;
    return copy;
  }
}

/** Converts all items before it sends the first one. `toRequest` must check every field, because protobuf.js checks none. */
export async function callBatch<Item, Response>(
  cluster: Cluster,
  method: Method,
  items: Iterable<Item>,
  toRequest: (item: Item) => Wire,
  limits: Limits,
): Promise<(Response | ClavigerError)[]> {
  if (typeof items !== "object" || typeof items?.[Symbol.iterator] !== "function") throw wrongType("the items", "an array", items);

  const parts: Part[] = [];
  const copier = new ByteCopier();
  for (const item of items) {
    const request = copier.copyFields(toRequest(item));
    const bytes = estimateBytes(request);
    let part = parts.at(-1);
    if (!part || part.requests.length === BATCH_ITEMS_MAX || part.bytes + bytes > BATCH_BYTES_MAX) {
      part = { requests: [], bytes: 0 };
      parts.push(part);
    }
    part.requests.push(request);
    part.bytes += bytes;
  }

  const all: (Response | ClavigerError)[] = [];
  for (const { requests, bytes } of parts) {
    if (bytes > BATCH_BYTES_MAX) {
      all.push(new RefusedError("an item holds up to 64 KiB of plaintext: use a stream", "too_long"));
      continue;
    }

    const { results } = await cluster.call<{ results: { response?: Response; error?: ItemError }[] }>(method, { requests }, limits);
    if (results.length !== requests.length) throw unreadableAnswer();
    for (const { response, error } of results) {
      all.push(error ? classify(error.code, error.message, error.reason) : (response ?? unreadableAnswer()));
    }
  }
  return all;
}
