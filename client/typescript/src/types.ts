// The types of arguments and results that are not messages of the API.

import type { Writable } from "node:stream";
import type { Algorithm } from "./generated/v1.js";

/** A request of the API. Every field is optional. */
export type Input<T> = T extends Uint8Array ? Uint8Array
  : T extends bigint ? bigint | number
  : T extends (infer Item)[] ? readonly Input<Item>[]
  : T extends object ? { readonly [Name in keyof T]?: Input<T[Name]> }
  : T;
export type Inputs<T> = Iterable<Input<T>> | AsyncIterable<Input<T>>;

/** Authenticated, but not stored: decryption needs the same pairs. */
export type Context = Readonly<Record<string, string>>;
/** A Node stream, a web stream, or any other source of byte chunks. */
export type Source = AsyncIterable<Uint8Array>;
export type Destination = Writable;

type ShortName<Name> = Name extends `ALGORITHM_${infer Rest}` ? Lowercase<Rest> : never;
export type AlgorithmName = Algorithm | ShortName<Algorithm>;

export interface CallOptions {
  /** Rejects the call with the signal's reason. The cluster may still apply a change. */
  signal?: AbortSignal;
  /** Replaces the configured deadline. It covers all requests and retries of the call. */
  timeoutMs?: number;
  /** Appears in the audit log. It is sent as `x-request-id`, and has up to 64 printable ASCII characters. */
  traceId?: string;
}

export interface ContextOptions extends CallOptions {
  context?: Context;
}

export interface VersionOptions extends CallOptions {
  /** The default is the primary version. */
  version?: number;
}

export interface ChangeOptions extends CallOptions {
  /** 16 random bytes. If you repeat a call with the same bytes, the cluster applies the change only once. */
  requestId?: Uint8Array;
}

export interface CreateKeyOptions extends ChangeOptions {
  /** The default is `aes_256_gcm`. */
  algorithm?: AlgorithmName;
  labels?: Readonly<Record<string, string>>;
  rotationPeriodSeconds?: number;
  deletionProtected?: boolean;
}

export interface EncryptItem {
  name: string;
  plaintext: Uint8Array;
  context?: Context;
}

export interface DecryptItem {
  name: string;
  ciphertext: Uint8Array;
  context?: Context;
  /** Only RSA and Transit keys need it: their ciphertexts do not name the version. */
  version?: number;
}

export interface ReEncryptItem extends DecryptItem {
  /** The default is the same key. */
  destination?: string;
  /** The default is the same context. */
  newContext?: Context;
}

export interface SignItem {
  name: string;
  data: Uint8Array;
  /** The default is the primary version. */
  version?: number;
  /** `data` is the digest. Only for ECDSA and RSA. */
  prehashed?: boolean;
  /** Returns an ECDSA signature as r and s, not as DER. */
  jws?: boolean;
}
