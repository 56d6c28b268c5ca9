// Checks arguments at run time, because JavaScript has no compiler, and `any` passes TypeScript's. No message quotes a value.

import { types } from "node:util";
import type { CallOptions } from "./types.js";

export const DEADLINE_MS_MAX = 600_000;
export const UINT32_MAX = 2 ** 32 - 1;
const CALL_OPTIONS = ["signal", "timeoutMs", "traceId"];

/** The checked options of a call. `deadline` is on the clock of `performance.now()`. */
export interface Limits {
  deadline?: number;
  signal?: AbortSignal;
  traceId?: string;
}

export function wrongType(what: string, wanted: string, value: unknown): TypeError {
  const found = Object.prototype.toString.call(value).slice("[object ".length, -1);
  return new TypeError(`${what} must be ${wanted} (its type is ${found})`);
}

export function checkBytes(what: string, value: unknown): Uint8Array {
  // Unlike instanceof, this also works in the sandboxes of test runners.
  if (!types.isUint8Array(value)) throw wrongType(what, "a Buffer or Uint8Array", value);
  return value;
}

export function checkString(what: string, value: unknown): string {
  if (typeof value !== "string") throw wrongType(what, "a string", value);
  // UTF-8 would replace half of a surrogate pair, and so make different contexts equal.
  if (!value.isWellFormed()) throw new TypeError(`${what} must be valid Unicode`);
  return value;
}

export function checkBoolean(what: string, value: unknown = false): boolean {
  if (typeof value !== "boolean") throw wrongType(what, "true or false", value);
  return value;
}

export function checkInteger(what: string, value: unknown, min: number, max: number): number {
  if (typeof value !== "number" || !Number.isInteger(value) || value < min || value > max) {
    throw wrongType(what, `an integer from ${min} to ${max}`, value);
  }
  return value;
}

export function checkBigInt(what: string, value: unknown, isSigned = false): bigint {
  const number = Number.isSafeInteger(value) ? BigInt(value as number) : value;
  if (typeof number !== "bigint" || number !== (isSigned ? BigInt.asIntN(64, number) : BigInt.asUintN(64, number))) {
    throw wrongType(what, `${isSigned ? "a signed" : "an unsigned"} bigint of 64 bits`, value);
  }
  return number;
}

/** Refuses a Map, a promise or an instance of a class: each would pass for an empty object. */
export function checkRecord(what: string, value: unknown): Record<string, unknown> {
  const prototype: unknown = typeof value === "object" && value !== null ? Object.getPrototypeOf(value) : undefined;
  if (prototype === undefined || (prototype !== null && Object.getPrototypeOf(prototype) !== null)) {
    throw wrongType(what, "a plain object", value);
  }
  return value as Record<string, unknown>;
}

export function checkNames(what: string, value: unknown, known: readonly string[]): void {
  for (const name of Object.keys(checkRecord(what, value))) {
    if (!known.includes(name)) throw new TypeError(`${what} cannot have "${name}"; choose from: ${known.join(", ")}`);
  }
}

/** `others` are the options that this call has in addition to those of every call. */
export function checkOptions(options: CallOptions, ...others: string[]): Limits {
  checkNames("the options", options, [...others, ...CALL_OPTIONS]);
  const { signal, timeoutMs, traceId } = options;

  if (signal !== undefined && typeof signal?.throwIfAborted !== "function") throw wrongType("signal", "an AbortSignal", signal);
  // A node leaves any other ID out of its audit log.
  if (traceId !== undefined && !/^[ -~]{0,64}$/.test(checkString("traceId", traceId))) {
    throw new TypeError("traceId must have up to 64 printable ASCII characters");
  }
  if (timeoutMs !== undefined && !(typeof timeoutMs === "number" && timeoutMs <= DEADLINE_MS_MAX)) {
    throw wrongType("timeoutMs", `a number up to ${DEADLINE_MS_MAX}`, timeoutMs);
  }
  return { signal, traceId: traceId?.trim(), deadline: timeoutMs === undefined ? undefined : performance.now() + timeoutMs };
}
