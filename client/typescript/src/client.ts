// The calls of the client.

import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { checkBigInt, checkBoolean, checkBytes, checkInteger, checkNames, checkOptions, checkRecord, checkString } from "./arguments.js";
import { type Limits, UINT32_MAX } from "./arguments.js";
import { callBatch } from "./batches.js";
import { Cluster } from "./cluster.js";
import { checkConfig, type Config, configFromEnv } from "./config.js";
import { ClavigerError, hasReason, unreadableAnswer } from "./errors.js";
import type * as v1 from "./generated/v1.js";
import { checkHeaders, encodeHeader, encodePart } from "./jwt.js";
import { findType, type MethodName, METHODS, toWire, type Wire } from "./messages.js";
import { decryptChunks, encryptChunks, HEADER_BYTES, readHeaderOrMessage, transform, transformFile } from "./streams.js";
import type { CallOptions, ChangeOptions, Context, ContextOptions, CreateKeyOptions, Destination, Source } from "./types.js";
import type { DecryptItem, EncryptItem, ReEncryptItem, SignItem, VersionOptions } from "./types.js";

/** With less time left, a further call might end with the deadline instead of the node's reason. */
const ROTATION_MS_LEFT_MIN = 1_500;
const ROTATION_PAUSE_MS = 250;
const LIST_PAGE_SIZE = 256;

type Options<Item> = CallOptions & Omit<Item, "name" | "ciphertext" | "data">;

const fullTenantName = (tenant: string) => `tenants/${checkString("tenant", tenant).replace(/^tenants\//, "")}`;

function toPairs(context: Context = {}): v1.ContextPair[] {
  const values = checkRecord("context", context);
  return Object.keys(values).map((name) => ({
    name: checkString("a name in the context", name),
    value: checkString(`the context's value for "${name}"`, values[name]),
  }));
}

function checkVersion(version: unknown): number | undefined {
  return version === undefined ? undefined : checkInteger("version", version, 0, UINT32_MAX);
}

/**
 * A client of one cluster. Create one, and share it.
 *
 * A key's `name` is `tenants/TENANT/keys/KEY`, or only `KEY` for the configured tenant. A call rejects with a `TypeError` if an
 * argument is wrong, and with a `ClavigerError` if the cluster does not carry it out.
 */
export class Client {
  readonly #cluster: Cluster;
  readonly #tenant: string;
  #stubs: v1.Stubs | undefined;

  /** Reads the files, but does not connect yet. */
  constructor(config: Config = configFromEnv()) {
    checkConfig(config);
    this.#cluster = new Cluster({ ...config });
    this.#tenant = fullTenantName(config.tenant || "default");
  }

  /** Closes the connections. Calls in flight fail. An idle client does not keep the process alive. */
  close(): void {
    this.#cluster.failover.close();
  }

  /** Every RPC of the API, with the client's failover, retries and errors. Keys need their full names here. */
  get raw(): v1.Stubs {
    return (this.#stubs ??= this.#cluster.createStubs());
  }

  /** The newest revision in any answer to this client. */
  get revision(): bigint {
    return this.#cluster.revision;
  }

  /** From now on, every answer reflects at least this revision, which another program has seen. */
  atLeast(revision: bigint): void {
    this.#cluster.require(checkBigInt("revision", revision));
  }

  /** Encrypts up to 64 KiB with the key's primary version. */
  async encrypt(name: string, plaintext: Uint8Array, options: ContextOptions = {}): Promise<v1.EncryptResponse> {
    const limits = checkOptions(options, "context");
    return this.#call("Crypto/Encrypt", this.#toEncryptRequest({ name, plaintext, context: options.context }), limits);
  }

  async decrypt(name: string, ciphertext: Uint8Array, options: Options<DecryptItem> = {}): Promise<Buffer> {
    const limits = checkOptions(options, "context", "version");
    const request = this.#toDecryptRequest({ name, ciphertext, context: options.context, version: options.version });
    return (await this.#call<v1.DecryptResponse>("Crypto/Decrypt", request, limits)).plaintext;
  }

  /** Encrypts again, with the primary version of this key or of `destination`. The plaintext stays in the node. */
  async reEncrypt(name: string, ciphertext: Uint8Array, options: Options<ReEncryptItem> = {}): Promise<v1.ReEncryptResponse> {
    const limits = checkOptions(options, "context", "version", "destination", "newContext");
    const { context, version, destination, newContext } = options;
    const request = this.#toReEncryptRequest({ name, ciphertext, context, version, destination, newContext });
    return this.#call("Crypto/ReEncrypt", request, limits);
  }

  /** Encrypts any number of items. A failed item has its error in its place. */
  async encryptBatch(items: Iterable<EncryptItem>, options: CallOptions = {}): Promise<(v1.EncryptResponse | ClavigerError)[]> {
    return this.#callBatch("Crypto/BatchEncrypt", items, (item) => this.#toEncryptRequest(item), options);
  }

  /** Decrypts any number of items. A failed item has its error in its place. */
  async decryptBatch(items: Iterable<DecryptItem>, options: CallOptions = {}): Promise<(Buffer | ClavigerError)[]> {
    const toRequest = (item: DecryptItem) => this.#toDecryptRequest(item);
    const results = await this.#callBatch<DecryptItem, v1.DecryptResponse>("Crypto/BatchDecrypt", items, toRequest, options);
    return results.map((result) => (result instanceof ClavigerError ? result : result.plaintext));
  }

  /** Re-encrypts any number of items. A failed item has its error in its place. */
  async reEncryptBatch(items: Iterable<ReEncryptItem>, options: CallOptions = {}): Promise<(v1.ReEncryptResponse | ClavigerError)[]> {
    return this.#callBatch("Crypto/BatchReEncrypt", items, (item) => this.#toReEncryptRequest(item), options);
  }

  /** Makes a data key of 16 to 1,024 bytes, by default 32. Store its `ciphertext` beside the data: `decrypt` opens it. */
  async generateDataKey(name: string, options: ContextOptions & { length?: number } = {}): Promise<v1.GenerateDataKeyResponse> {
    const limits = checkOptions(options, "context", "length");
    const { context, length = 32 } = options;
    return this.#call("Crypto/GenerateDataKey", { name: this.#fullName(name), context: toPairs(context), lengthBytes: length }, limits);
  }

  /** Returns 1 to 1,024 random bytes of a node. */
  async randomBytes(length: number, options: CallOptions = {}): Promise<Buffer> {
    const request = { lengthBytes: checkInteger("length", length, 0, 2 ** 32 - 1) };
    return (await this.#call<v1.GenerateRandomBytesResponse>("Crypto/GenerateRandomBytes", request, checkOptions(options))).data;
  }

  /** Signs up to 64 KiB, or computes their HMAC. Store the answer's `version` beside the signature. */
  async sign(name: string, data: Uint8Array, options: Options<SignItem> = {}): Promise<v1.SignResponse> {
    const limits = checkOptions(options, "version", "prehashed", "jws");
    const { prehashed, jws } = options;
    const { version, format, ...request } = this.#toSignRequest({ name, data, version: options.version, prehashed, jws });

    // Clusters below feature level 7 have only Sign.
    if (version === undefined && format === undefined) return this.#call("Crypto/Sign", request, limits);
    return this.#call("Crypto/SignVersion", { ...request, version, format }, limits);
  }

  /** Signs any number of items, or computes their HMACs. A failed item has its error in its place. */
  async signBatch(items: Iterable<SignItem>, options: CallOptions = {}): Promise<(v1.SignResponse | ClavigerError)[]> {
    const toRequest = (item: SignItem) => toWire(findType("SignVersionRequest"), this.#toSignRequest(item));
    return this.#callBatch("Crypto/BatchSign", items, toRequest, options);
  }

  /** Signs a JWT with exactly these claims. `headers` adds to the JWT's header, and the value null leaves a field out. */
  async signJwt(name: string, claims: object, options: CallOptions & { headers?: object } = {}): Promise<string> {
    const limits = checkOptions(options, "headers");
    const { headers = {} } = options;
    const payload = encodePart("claims", claims);
    checkHeaders(headers);

    const key = this.#fullName(name);
    const { jwks, primaryVersion } = await this.#call<v1.GetPublicKeySetResponse>("Keys/GetPublicKeySet", { name: key }, limits);
    const text = `${encodeHeader(jwks, `${key}/versions/${primaryVersion}`, headers)}.${payload}`;

    const request = this.#toSignRequest({ name, data: Buffer.from(text), version: primaryVersion, jws: true });
    const { signature } = await this.#call<v1.SignResponse>("Crypto/SignVersion", request, limits);
    return `${text}.${signature.toString("base64url")}`;
  }

  /** Rejects with the reason `bad_signature` unless `version` has made the signature or HMAC. */
  async verify(name: string, data: Uint8Array, signature: Uint8Array, options: Omit<Options<SignItem>, "jws"> = {}): Promise<void> {
    const limits = checkOptions(options, "version", "prehashed");
    const request = this.#toSignRequest({ name, data, version: options.version, prehashed: options.prehashed });
    await this.#call("Crypto/Verify", { ...request, signature: checkBytes("signature", signature) }, limits);
  }

  async publicKey(name: string, options: VersionOptions = {}): Promise<v1.GetPublicKeyResponse> {
    const limits = checkOptions(options, "version");
    return this.#call("Keys/GetPublicKey", { name: this.#fullName(name), version: options.version }, limits);
  }

  /** Returns the public keys of the newest 16 versions that verify, as a JWK Set in JSON. */
  async publicKeySet(name: string, options: CallOptions = {}): Promise<string> {
    const request = { name: this.#fullName(name) };
    return (await this.#call<v1.GetPublicKeySetResponse>("Keys/GetPublicKeySet", request, checkOptions(options))).jwks;
  }

  async createKey(name: string, options: CreateKeyOptions = {}): Promise<v1.Key> {
    const limits = checkOptions(options, "algorithm", "labels", "rotationPeriodSeconds", "deletionProtected", "requestId");
    const { algorithm = "aes_256_gcm", labels, rotationPeriodSeconds: seconds, deletionProtected, requestId } = options;

    const request = {
      name: this.#fullName(name),
      algorithm: checkString("algorithm", algorithm).toUpperCase().replace(/^(ALGORITHM_)?/, "ALGORITHM_"),
      rotationPeriod: seconds === undefined ? undefined : { seconds },
    };
    return this.#callForKey("Keys/CreateKey", { ...request, labels, deletionProtected, requestId }, limits);
  }

  async getKey(name: string, options: CallOptions = {}): Promise<v1.Key> {
    return this.#callForKey("Keys/GetKey", { name: this.#fullName(name) }, checkOptions(options));
  }

  /** Returns all keys of a tenant that the program may see. */
  async listKeys(options: CallOptions & { tenant?: string } = {}): Promise<v1.Key[]> {
    const limits = checkOptions(options, "tenant");
    const { tenant = this.#tenant } = options;
    const request = { parent: fullTenantName(tenant), pageSize: LIST_PAGE_SIZE };
    const keys: v1.Key[] = [];

    let pageToken: Buffer | undefined;
    do {
      const page = await this.#call<v1.ListKeysResponse>("Keys/ListKeys", { ...request, pageToken }, limits);
      keys.push(...page.keys);
      pageToken = page.nextPageToken;
    } while (pageToken.length > 0);
    return keys;
  }

  /**
   * Adds a version, which encrypts or signs from now on. Older versions still decrypt and verify.
   *
   * Under the rule `rotate_after_backup`, the call waits for a copy of the new version. If none comes within the deadline, it
   * rejects with the reason `rotation_waiting`. Repeating the call then adds no further version.
   */
  async rotateKey(name: string, options: ChangeOptions = {}): Promise<v1.Key> {
    const { deadline = performance.now() + this.#cluster.failover.deadlineMs, ...limits } = checkOptions(options, "requestId");
    const { requestId = randomBytes(16) } = options;

    // One node gets only a part of the deadline, and a backup may take longer.
    for (;;) {
      try {
        return await this.#callForKey("Keys/RotateKey", { name: this.#fullName(name), requestId }, { ...limits, deadline });
      } catch (error) {
        if (!hasReason(error, "rotation_waiting") || deadline - performance.now() < ROTATION_MS_LEFT_MIN) throw error;
      }
      await sleep(ROTATION_PAUSE_MS);
    }
  }

  /** Schedules all versions for destruction. They stop working at once. An administrator can restore them during the waiting period. */
  async destroyKey(name: string, options: ChangeOptions = {}): Promise<v1.Key> {
    const limits = checkOptions(options, "requestId");
    const request = { name: this.#fullName(name), allVersions: true, requestId: options.requestId };
    return this.#callForKey("Keys/DestroyKeyVersion", request, limits);
  }

  /** Encrypts data of any size in this process, ends the destination, and returns the key's version. */
  async encryptStream(name: string, source: Source, destination: Destination, options: ContextOptions = {}): Promise<number> {
    const limits = checkOptions(options, "context");
    const request = { name: this.#fullName(name), context: toPairs(options.context) };
    const generateKey = (method: MethodName) => this.#call<v1.GenerateFileKeyResponse>(method, request, limits);
    let version = 0;

    await transform(source, destination, limits.signal, async function* (reader) {
      // Checks the type of the first chunk before anything is sent.
      await reader.isAtEnd();
      const key = await generateKey("Crypto/GenerateFileKey").catch((error: unknown) => {
        // Nodes of 0.2.0 have only the older call.
        if (!hasReason(error, "unimplemented")) throw error;
        return generateKey("Crypto/GenerateMessageKey");
      });
      version = key.version;
      yield* encryptChunks(reader, key.header, key);
    });
    return version;
  }

  /**
   * Decrypts the output of `encryptStream` or `encrypt`, ends the destination, and returns the key's version.
   *
   * Do not use the output before the promise resolves. Every byte is authentic, but a truncated stream shows only at its end.
   */
  async decryptStream(name: string, source: Source, destination: Destination, options: ContextOptions = {}): Promise<number> {
    const limits = checkOptions(options, "context");
    const request = { name: this.#fullName(name), context: toPairs(options.context) };
    const decrypt = (ciphertext: Buffer) => this.#call<v1.DecryptResponse>("Crypto/Decrypt", { ...request, ciphertext }, limits);
    const openKey = (header: Buffer) => this.#call<v1.OpenMessageKeyResponse>("Crypto/OpenMessageKey", { ...request, header }, limits);
    let version = 0;

    await transform(source, destination, limits.signal, async function* (reader) {
      const start = await readHeaderOrMessage(reader);
      // `claviger encrypt` writes a single message for a file of up to 64 KiB.
      const opened = start.length > HEADER_BYTES ? await decrypt(start) : await openKey(start);
      version = opened.version;
      yield* "plaintext" in opened ? [opened.plaintext] : decryptChunks(reader, start, opened);
    });
    return version;
  }

  /** As `encryptStream`, for paths. It creates or replaces `destination` only if all went well. */
  async encryptFile(name: string, source: string, destination: string, options: ContextOptions = {}): Promise<number> {
    return transformFile(source, destination, (input, output) => this.encryptStream(name, input, output, options));
  }

  /** As `decryptStream`, for paths. It creates or replaces `destination` only if the whole file is authentic. */
  async decryptFile(name: string, source: string, destination: string, options: ContextOptions = {}): Promise<number> {
    return transformFile(source, destination, (input, output) => this.decryptStream(name, input, output, options));
  }

  #call<Response>(name: MethodName, request: object, limits: Limits): Promise<Response> {
    const method = METHODS[name];
    return this.#cluster.call(method, toWire(method.request, request), limits);
  }

  async #callForKey(name: MethodName, request: object, limits: Limits): Promise<v1.Key> {
    const { key } = await this.#call<{ key?: v1.Key }>(name, request, limits);
    if (!key) throw unreadableAnswer();
    return key;
  }

  #callBatch<Item, Response>(name: MethodName, items: Iterable<Item>, toRequest: (item: Item) => Wire, options: CallOptions) {
    return callBatch<Item, Response>(this.#cluster, METHODS[name], items, toRequest, checkOptions(options));
  }

  #fullName(name: string): string {
    return checkString("the key's name", name).includes("/") ? name : `${this.#tenant}/keys/${name}`;
  }

  #toEncryptRequest(item: EncryptItem) {
    checkNames("an item", item, ["name", "plaintext", "context"]);
    return { name: this.#fullName(item.name), plaintext: checkBytes("plaintext", item.plaintext), context: toPairs(item.context) };
  }

  #toDecryptRequest(item: DecryptItem) {
    checkNames("an item", item, ["name", "ciphertext", "context", "version"]);
    const ciphertext = checkBytes("ciphertext", item.ciphertext);
    return { name: this.#fullName(item.name), ciphertext, context: toPairs(item.context), version: checkVersion(item.version) };
  }

  #toReEncryptRequest(item: ReEncryptItem) {
    checkNames("an item", item, ["name", "ciphertext", "context", "version", "destination", "newContext"]);
    return {
      name: this.#fullName(item.name),
      ciphertext: checkBytes("ciphertext", item.ciphertext),
      context: toPairs(item.context),
      sourceVersion: checkVersion(item.version),
      destination: item.destination === undefined ? undefined : this.#fullName(item.destination),
      // An empty context differs from an absent one.
      newContext: item.newContext === undefined ? undefined : { pairs: toPairs(item.newContext) },
    };
  }

  #toSignRequest(item: SignItem): Record<string, unknown> {
    checkNames("an item", item, ["name", "data", "version", "prehashed", "jws"]);
    const field = checkBoolean("prehashed", item.prehashed) ? "digest" : "data";
    const request = { name: this.#fullName(item.name), [field]: checkBytes("data", item.data), version: item.version };
    return checkBoolean("jws", item.jws) ? { ...request, format: "SIGNATURE_FORMAT_JWS" } : request;
  }
}
