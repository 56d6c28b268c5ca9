// Starts a real development node for a service's tests.

import { spawn } from "node:child_process";
import { rmSync } from "node:fs";
import { mkdtemp, readFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { checkInteger, checkNames, checkString, DEADLINE_MS_MAX } from "./arguments.js";
import { type Config, configFromEnv } from "./config.js";
import { ConfigError } from "./errors.js";

const LOG_CHARACTERS_MAX = 2_000;

export interface DevNode {
  /** The administrator, who can create and rotate keys. */
  admin: Config;
  /** A program that can use the keys of the tenant `default`. */
  app: Config;
  /** `app` as `CLAVIGER_*` variables, for code that calls `new Client()`. */
  appEnv: Record<string, string>;
  /** Stops the node, and deletes its keys. */
  stop(): Promise<void>;
}

/** Reads the `export` lines that the node writes for a shell. */
async function readVariables(path: string): Promise<Record<string, string>> {
  const variables: Record<string, string> = {};
  for (const [, name = "", value = ""] of (await readFile(path, "utf8")).matchAll(/(CLAVIGER_\w+)=((?:'[^']*'|\\.|[^\s'])*)/g)) {
    variables[name] = value.replace(/'([^']*)'|\\(.)/g, "$1$2");
  }
  return variables;
}

/** Runs `clavigerd dev` on a free loopback port. Rejects with the node's log if the node is not ready in time. */
export async function startDevNode(options: { program?: string; timeoutMs?: number } = {}): Promise<DevNode> {
  checkNames("the options", options, ["program", "timeoutMs"]);
  const { program = "clavigerd", timeoutMs = 60_000 } = options;
  checkString("program", program);
  checkInteger("timeoutMs", timeoutMs, 1, DEADLINE_MS_MAX);

  const folder = await mkdtemp(join(tmpdir(), "claviger-"));
  const data = join(folder, "data");
  const child = spawn(program, ["dev", "--data", data, "--listen", "127.0.0.1:0"], { stdio: ["ignore", "pipe", "pipe"] });
  const closed = new Promise<void>((resolve) => child.once("close", () => resolve()));
  let log = "";
  child.on("error", (error) => (log += `${error.message}; put clavigerd on PATH, or pass its path as \`program\``));
  child.stderr.on("data", (text) => (log = (log + String(text)).slice(-LOG_CHARACTERS_MAX)));

  const cleanUp = () => {
    child.kill("SIGKILL");
    rmSync(folder, { recursive: true, force: true, maxRetries: 3 });
  };
  const stop = async () => {
    child.kill("SIGKILL");
    await closed;
    process.off("exit", cleanUp);
    cleanUp();
  };
  process.once("exit", cleanUp);

  // The node prints its banner when it is open and has written its files.
  const isReady = await new Promise<boolean>((resolve) => {
    let banner = "";
    child.stdout.on("data", (text) => (banner += String(text)).includes("CLAVIGER_ADDR") && resolve(true));
    setTimeout(resolve, timeoutMs, false).unref();
    void closed.then(() => resolve(false));
  });

  try {
    if (!isReady) throw new ConfigError(`\`${program} dev\` exited, or was not ready within ${timeoutMs} ms; its log: ${log.trim()}`);
    const appEnv = await readVariables(join(data, "env-app"));
    return { admin: configFromEnv(await readVariables(join(data, "env"))), app: configFromEnv(appEnv), appEnv, stop };
  } catch (error) {
    await stop();
    throw error;
  }
}
