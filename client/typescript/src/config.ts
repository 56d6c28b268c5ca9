// The configuration of a client, and how it is read from the environment.

import { isIPv6 } from "node:net";
import { homedir } from "node:os";
import { checkInteger, checkNames, checkString, DEADLINE_MS_MAX } from "./arguments.js";
import { ConfigError } from "./errors.js";

/** Give either `certFile` and `keyFile`, or `tokenFile`. The client reloads all files, so a renewal needs no restart. */
export interface Config {
  /** The nodes, as "host:port,host:port". Far nodes follow a semicolon. */
  addr: string;
  /** The certificates of the nodes' CA, in PEM. */
  caFile: string;
  /** The program's certificate, then its intermediates. */
  certFile?: string;
  /** The certificate's private key. Other users must not be able to read the file. */
  keyFile?: string;
  /** An access key, a login token or a JWT. `addr` must then name the token ports. */
  tokenFile?: string;
  /** The tenant of short key names. The default is "default". */
  tenant?: string;
  /** The trust domain that the nodes must belong to. By default, the client accepts every domain of the CA. */
  domain?: string;
  /** The time limit of a request, including retries. The default is 10,000. */
  deadlineMs?: number;
}

export interface Address {
  text: string;
  host: string;
  port: number;
  isFar: boolean;
}

const TEXT_SETTINGS = ["addr", "caFile", "certFile", "keyFile", "tokenFile", "tenant", "domain"] as const;

/** Reads the `CLAVIGER_*` variables. */
export function configFromEnv(env: Readonly<Record<string, string | undefined>> = process.env): Config {
  // A shell replaces "~/", but not in a file of variables.
  const readPath = (variable: string) => env[variable]?.replace(/^~\//, () => `${homedir()}/`) || undefined;
  const deadline = env.CLAVIGER_DEADLINE_MS;
  if (deadline && !(/^[1-9]\d*$/.test(deadline) && Number(deadline) <= DEADLINE_MS_MAX)) {
    throw new ConfigError(`CLAVIGER_DEADLINE_MS must be 1 to ${DEADLINE_MS_MAX} milliseconds`);
  }

  return {
    addr: env.CLAVIGER_ADDR ?? "",
    caFile: readPath("CLAVIGER_CA") ?? "",
    certFile: readPath("CLAVIGER_CERT"),
    keyFile: readPath("CLAVIGER_KEY_FILE"),
    tokenFile: readPath("CLAVIGER_TOKEN_FILE"),
    tenant: env.CLAVIGER_TENANT || undefined,
    deadlineMs: deadline ? Number(deadline) : undefined,
  };
}

export function checkConfig(config: Config): void {
  checkNames("the configuration", config, [...TEXT_SETTINGS, "deadlineMs"]);
  for (const name of TEXT_SETTINGS) {
    if (config[name] !== undefined) checkString(name, config[name]);
  }
  if (config.deadlineMs !== undefined) checkInteger("deadlineMs", config.deadlineMs, 1, DEADLINE_MS_MAX);

  if (!config.addr) throw new ConfigError("the nodes' addresses are missing: set CLAVIGER_ADDR or `addr` to host:port,host:port");
  if (!config.caFile) throw new ConfigError("the nodes' CA is missing: set CLAVIGER_CA or `caFile`");
  if (config.tokenFile && (config.certFile || config.keyFile)) {
    throw new ConfigError("both a certificate and a token are set: remove CLAVIGER_TOKEN_FILE, or CLAVIGER_CERT and CLAVIGER_KEY_FILE");
  }
  if (!config.tokenFile && !(config.certFile && config.keyFile)) {
    throw new ConfigError("the program's files are missing: set CLAVIGER_CERT and CLAVIGER_KEY_FILE, or CLAVIGER_TOKEN_FILE");
  }
}

/** Returns each address once. */
export function parseAddresses(list: string): Address[] {
  // A list such as ["a:1", "b:2"]. An IPv6 address also begins with a bracket, but ends with its port.
  const regions = list.trim().replace(/^\[(.*)\]$/s, (_, inner: string) => inner.replace(/["']/g, "")).split(";");
  const addresses: Address[] = [];

  for (const [region, items] of regions.entries()) {
    for (const item of items.split(",")) {
      const text = item.trim().replace(/^https:\/\//, "");
      if (text === "" || addresses.some((address) => address.text === text)) continue;

      const [, name, ipv6 = "", digits] = /^(?:([\w.-]+)|\[(.+)\]):(\d+)$/.exec(text) ?? [];
      const port = Number(digits);
      if (!(name || isIPv6(ipv6)) || port < 1 || port > 65_535) {
        throw new ConfigError(`address ${addresses.length + 1} is not host:port: correct CLAVIGER_ADDR or \`addr\``);
      }
      addresses.push({ text, host: name ?? ipv6, port, isFar: region > 0 });
    }
  }
  if (addresses[0]?.isFar !== false) throw new ConfigError("no near node is named: set CLAVIGER_ADDR or `addr` to host:port,host:port");
  return addresses;
}
