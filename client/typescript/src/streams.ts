// Encrypts and decrypts streams in this process, with a message key from a node. See docs/formats.md, section 9.

import { createCipheriv, createDecipheriv, randomUUID } from "node:crypto";
import { open, realpath, rename, rm, stat } from "node:fs/promises";
import { dirname, join } from "node:path";
import { pipeline } from "node:stream/promises";
import { checkBytes, checkString, wrongType } from "./arguments.js";
import { RefusedError, unreadableAnswer } from "./errors.js";
import type { Destination, Source } from "./types.js";

export const HEADER_BYTES = 112;
const CHUNK_BYTES = 65_536;
const TAG_BYTES = 16;
const CHUNKS_MAX = 2 ** 32;
const NONCE_PREFIX = { start: 68, end: 75 };
const STREAM_HEADER = ["CLAV\x01\x02\0\0", "CLAV\x02\x02\0\0"];
const KIND_OFFSET = 5;
const KIND_MESSAGE = 1;

export interface MessageKey {
  messageKey: Buffer;
  associatedData: Buffer;
}

const isStreamHeader = (header: Buffer) => header.length === HEADER_BYTES && STREAM_HEADER.includes(header.toString("latin1", 0, 8));
const damaged = () => new RefusedError("the input is damaged or incomplete, or was encrypted with another key or context", "undecryptable");

/** Cuts a source into pieces of a chosen size. */
export class Reader {
  readonly #buffer = Buffer.alloc(CHUNK_BYTES + TAG_BYTES);
  #rest: Uint8Array = new Uint8Array();

  constructor(private readonly chunks: AsyncIterator<unknown>) {}

  async isAtEnd(): Promise<boolean> {
    while (this.#rest.length === 0) {
      const next = await this.chunks.next();
      if (next.done) return true;
      this.#rest = checkBytes("each chunk of the source", next.value);
    }
    return false;
  }

  /** Returns `size` bytes, or what is left. The next call overwrites them. */
  async read(size: number): Promise<Buffer> {
    let filled = 0;
    while (filled < size && !(await this.isAtEnd())) {
      const piece = this.#rest.subarray(0, size - filled);
      this.#buffer.set(piece, filled);
      this.#rest = this.#rest.subarray(piece.length);
      filled += piece.length;
    }
    return this.#buffer.subarray(0, filled);
  }
}

/** A source that was read has nothing left. A retry with it would store a valid ciphertext of nothing. */
const usedSources = new WeakSet<Source>();

function claimSource(source: Source): void {
  if (usedSources.has(source) || ("readableEnded" in source && source.readableEnded)) {
    throw new TypeError("the source was already read; open a new one for each attempt");
  }
  usedSources.add(source);
}

/** Ends the destination. After a failure, it destroys both streams. */
export async function transform(
  source: Source,
  destination: Destination,
  signal: AbortSignal | undefined,
  convert: (reader: Reader) => AsyncGenerator<Buffer>,
): Promise<void> {
  if (typeof source?.[Symbol.asyncIterator] !== "function") throw wrongType("the source", "a readable stream", source);
  if (typeof destination?.write !== "function") throw wrongType("the destination", "a writable stream", destination);
  claimSource(source);

  // `pipeline` does not notice the signal while a generator hangs.
  let onAbort = (): void => undefined;
  const aborted = new Promise<never>((_, reject) => {
    onAbort = () => reject(new Error("aborted"));
  });
  signal?.addEventListener("abort", onAbort);

  let chunks: AsyncIterator<unknown> | undefined;
  try {
    const done = pipeline(source, (input) => convert(new Reader((chunks = input[Symbol.asyncIterator]()))), destination, { signal });
    await Promise.race([done, aborted]);
  } catch (error) {
    // Not awaited, because the source may hang.
    chunks?.return?.().catch(() => undefined);
    signal?.throwIfAborted();
    throw error;
  } finally {
    signal?.removeEventListener("abort", onAbort);
  }
}

async function* readChunks(reader: Reader, header: Buffer, size: number): AsyncGenerator<{ chunk: Buffer; nonce: Buffer }> {
  const nonce = Buffer.alloc(12);
  const prefixBytes = header.copy(nonce, 0, NONCE_PREFIX.start, NONCE_PREFIX.end);

  for (let number = 0; number < CHUNKS_MAX; number++) {
    const chunk = await reader.read(size);
    const isLast = await reader.isAtEnd();
    // Only an empty plaintext has an empty chunk.
    if (number > 0 && chunk.length <= size - CHUNK_BYTES) throw damaged();

    nonce.writeUInt8(Number(isLast), nonce.writeUInt32BE(number, prefixBytes));
    yield { chunk, nonce };
    if (isLast) return;
  }
  throw new RefusedError("a stream holds up to 256 TiB", "too_long");
}

export async function* encryptChunks(reader: Reader, header: Buffer, key: MessageKey): AsyncGenerator<Buffer> {
  if (!isStreamHeader(header)) throw unreadableAnswer();
  yield header;

  for await (const { chunk, nonce } of readChunks(reader, header, CHUNK_BYTES)) {
    const cipher = createCipheriv("aes-256-gcm", key.messageKey, nonce).setAAD(key.associatedData);
    yield cipher.update(chunk);
    cipher.final();
    yield cipher.getAuthTag();
  }
}

/** Yields no chunk that fails its check. */
export async function* decryptChunks(reader: Reader, header: Buffer, key: MessageKey): AsyncGenerator<Buffer> {
  for await (const { chunk, nonce } of readChunks(reader, header, CHUNK_BYTES + TAG_BYTES)) {
    if (chunk.length < TAG_BYTES) throw damaged();

    const decipher = createDecipheriv("aes-256-gcm", key.messageKey, nonce, { authTagLength: TAG_BYTES });
    decipher.setAAD(key.associatedData).setAuthTag(chunk.subarray(-TAG_BYTES));
    const plaintext = decipher.update(chunk.subarray(0, -TAG_BYTES));
    try {
      decipher.final();
    } catch {
      throw damaged();
    }
    yield plaintext;
  }
}

/** Returns the header of a stream, or all of a single message, which is longer. */
export async function readHeaderOrMessage(reader: Reader): Promise<Buffer> {
  const header = Buffer.from(await reader.read(HEADER_BYTES));
  if (isStreamHeader(header)) return header;
  if (header.toString("latin1", 0, 4) !== "CLAV" || header[KIND_OFFSET] !== KIND_MESSAGE) throw damaged();

  const message = Buffer.concat([header, await reader.read(CHUNK_BYTES + TAG_BYTES)]);
  if (message.length <= HEADER_BYTES || !(await reader.isAtEnd())) throw damaged();
  return message;
}

/** Writes a new file with mode 0600, which takes the place of `destination` only if `convert` succeeds. */
export async function transformFile(
  source: string,
  destination: string,
  convert: (source: Source, destination: Destination) => Promise<number>,
): Promise<number> {
  checkString("the source", source);
  const path = await realpath(checkString("the destination", destination)).catch(() => destination);
  const existing = await stat(path).catch(() => undefined);
  if (existing && !existing.isFile()) throw new TypeError(`${path} is not a regular file: use encryptStream or decryptStream`);

  const temporary = join(dirname(path), `.claviger-${randomUUID()}`);
  const input = await open(source);
  let output;
  try {
    output = await open(temporary, "wx", 0o600);
    const version = await convert(input.createReadStream(), output.createWriteStream({ flush: true }));
    await rename(temporary, path);
    return version;
  } finally {
    await Promise.all([input.close(), output?.close()]);
    await rm(temporary, { force: true });
  }
}
