// The program's certificate or token, and the nodes' CA. Their files may be replaced while the program runs.

import { createPrivateKey, X509Certificate } from "node:crypto";
import { readFileSync, statSync } from "node:fs";
import { resolve } from "node:path";
import { createSecureContext, type SecureContext } from "node:tls";
import type { Config } from "./config.js";
import { ConfigError } from "./errors.js";

const FILE_BYTES_MAX = 1 << 20;
const TOKEN_BYTES_MAX = 8 << 10;
const TOO_OPEN_ADVICE = "run chmod 600 on it; in Kubernetes, give its volume the defaultMode 0440";

export interface TlsFiles {
  context: SecureContext;
  /** Absent if the program has a token. */
  own?: X509Certificate;
}

/** Holds the last good value of some files. So a file may be missing or half written during its replacement. */
export class Reloading<Value> {
  readonly #load: () => Value;
  readonly #hasPipe: boolean;
  #value: Value;
  #loadedAt = performance.now();
  /** Why the last reading failed. */
  problem: string | undefined;

  constructor(paths: (string | undefined)[], load: () => Value) {
    this.#load = load;
    this.#value = load();
    this.#hasPipe = paths.some((path) => path && statSync(path, { throwIfNoEntry: false })?.isFIFO());
  }

  get(maxAgeMs = 0): Value {
    // A pipe can be read only once.
    if (this.#hasPipe || performance.now() - this.#loadedAt < maxAgeMs) return this.#value;

    this.#loadedAt = performance.now();
    try {
      this.#value = this.#load();
      this.problem = undefined;
    } catch (error) {
      this.problem = (error as Error).message;
    }
    return this.#value;
  }
}

function readFile(path: string): { text: string; isTooOpen: boolean } {
  try {
    const stats = statSync(path);
    if (stats.size > FILE_BYTES_MAX) throw new ConfigError(`${path} is longer than any certificate, key or token`);

    // Kubernetes and systemd hand secrets over through the group.
    const systemdFolder = process.env.CREDENTIALS_DIRECTORY;
    const mayGroupRead = stats.uid === 0 || (systemdFolder && resolve(path).startsWith(`${resolve(systemdFolder)}/`));
    const isTooOpen = process.platform !== "win32" && stats.isFile() && (stats.mode & (mayGroupRead ? 0o037 : 0o077)) !== 0;
    return { text: readFileSync(path, "utf8").trim(), isTooOpen };
  } catch (error) {
    // The cause is dropped, because it quotes the path.
    if (/^claviger_CLAV|^eyJ|-----BEGIN |^LS0tLS1CRUdJTi/.test(path.trim())) {
      throw new ConfigError("a file's name looks like a token or like PEM: save it in a file, and name that file");
    }
    throw error instanceof ConfigError ? error : new ConfigError(`cannot read ${path}: ${(error as NodeJS.ErrnoException).code}`);
  }
}

/** Also accepts files that were joined without a line break. */
function findPemBlocks(text: string, label: string): string[] {
  return text.match(new RegExp(`-----BEGIN ${label}-----[^]*?(-----END ${label}-----|$)`, "g")) ?? [];
}

function parseFile<Value>(path: string, problem: string, parse: () => Value): Value {
  try {
    return parse();
  } catch (cause) {
    throw new ConfigError(`${path} ${problem} (${(cause as NodeJS.ErrnoException).code})`);
  }
}

function readCertificates(path: string): [X509Certificate, ...X509Certificate[]] {
  const blocks = findPemBlocks(readFile(path).text, "CERTIFICATE");
  const [first, ...others] = parseFile(path, "holds a damaged certificate", () => blocks.map((block) => new X509Certificate(block)));
  if (!first) throw new ConfigError(`${path} holds no certificate in PEM`);
  return [first, ...others];
}

/** Node escapes each comma inside a name, so a name cannot pass for two. */
export function listUris(subjectAltName = ""): string[] {
  return subjectAltName.split(", ").flatMap((name) => (name.startsWith("URI:") ? [name.slice("URI:".length)] : []));
}

export function loadTlsFiles({ caFile, certFile, keyFile }: Config): TlsFiles {
  const trust = { ca: readCertificates(caFile).map(String), minVersion: "TLSv1.3", allowPartialTrustChain: true } as const;
  if (!certFile || !keyFile) return { context: createSecureContext(trust) };

  const chain = readCertificates(certFile);
  const [own] = chain;
  if (listUris(own.subjectAltName).length !== 1) {
    throw new ConfigError(`${certFile} must begin with the program's own certificate, which names its owner in exactly one URI`);
  }

  const { text, isTooOpen } = readFile(keyFile);
  if (isTooOpen) throw new ConfigError(`${keyFile}: other users can read this private key; ${TOO_OPEN_ADVICE}`);
  const [key = ""] = findPemBlocks(text, "(?:EC |RSA )?PRIVATE KEY");
  const privateKey = parseFile(keyFile, "holds no private key in PEM without a passphrase", () => createPrivateKey(key));
  if (!own.checkPrivateKey(privateKey)) throw new ConfigError(`${keyFile} does not hold the private key of ${certFile}`);

  return { own, context: parseFile(certFile, "cannot be used", () => createSecureContext({ ...trust, key, cert: chain.join("") })) };
}

export function loadToken(path: string): string {
  const { text: token, isTooOpen } = readFile(path);
  if (/^["{]/.test(token)) throw new ConfigError(`${path} is JSON: save only the token, as \`jq -r\` prints it`);
  if (!/^[!-~]+$/.test(token) || token.length > TOKEN_BYTES_MAX) {
    throw new ConfigError(`${path} must hold only the token, as one word of up to 8 KiB in UTF-8`);
  }
  // Only access keys: the other forms soon expire, and Kubernetes mounts its JWTs with mode 0644.
  if (isTooOpen && /^claviger_[^_]*_[^_]*$/.test(token)) {
    throw new ConfigError(`${path}: other users can read this access key; ${TOO_OPEN_ADVICE}`);
  }
  return token;
}
