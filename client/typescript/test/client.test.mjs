// Tests that need no node. tests/libraries has the others.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { once } from "node:events";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { PassThrough, Readable } from "node:stream";
import { test } from "node:test";
import { inspect } from "node:util";
import { Client, ConfigError, configFromEnv } from "@claviger/client";
import { startDevNode } from "@claviger/client/testing";
import { callBatch } from "../dist/batches.js";
import { chooseRetry } from "../dist/cluster.js";
import { parseAddresses } from "../dist/config.js";
import { verifyNode } from "../dist/dial.js";
import { decode, encode, findType, METHODS, toWire } from "../dist/messages.js";

const SECRET = "in-confidence";
const BYTES = Buffer.from(SECRET);

const folder = mkdtempSync(join(tmpdir(), "claviger-"));
process.once("exit", () => rmSync(folder, { recursive: true }));
const files = { caFile: join(folder, "ca"), tokenFile: join(folder, "token") };
const newKey = ["-newkey", "ed25519", "-nodes", "-keyout", join(folder, "key")];
execFileSync("openssl", ["req", "-x509", "-subj", "/CN=ca", ...newKey, "-out", files.caFile], { stdio: "ignore" });
writeFileSync(files.tokenFile, SECRET);

/** A client of a server that accepts connections, and never answers. */
async function connectToSilence(t) {
  const server = createServer((socket) => socket.on("error", () => {}).resume()).listen(0, "127.0.0.1");
  await once(server, "listening");
  const client = new Client({ addr: `127.0.0.1:${server.address().port}`, ...files });
  t.after(() => client.close());
  t.after(() => server.close());
  return { client, server };
}

function roundTrip(name, message) {
  const type = findType(name);
  return decode(type, encode(type, toWire(type, message)));
}

test("a wrong argument is a TypeError that does not quote it", async (t) => {
  const { client } = await connectToSilence(t);
  const good = { name: "k", plaintext: BYTES };
  const calls = [
    ...[4111, SECRET, { SECRET }, [1], null, undefined, new Uint16Array(1)].map((value) => () => client.encrypt("k", value)),
    ...[{ id: 7 }, { id: undefined }, { id: "\ud800" }, new Map([["id", "7"]]), [], null].map((context) => {
      return () => client.encrypt("k", BYTES, { context });
    }),
    () => client.encrypt("k", BYTES, { table: SECRET }),
    () => client.encrypt("k", BYTES, { timeoutMs: NaN }),
    () => client.encrypt("k", BYTES, { signal: new AbortController() }),
    () => client.encrypt(undefined, BYTES),
    () => client.decrypt("k", BYTES, { version: "1" }),
    () => client.encryptBatch([...Array(150).fill(good), { name: "k" }]),
    () => client.encryptBatch([{ ...good, destination: "other" }]),
    () => client.encryptBatch(good),
    () => client.encryptBatch([{ ...good, context: { "\ud800": "7" } }]),
    () => client.decryptBatch([{ name: "k", ciphertext: good.plaintext, version: "2" }]),
    () => client.reEncryptBatch([{ name: "k", ciphertext: good.plaintext, version: -1 }]),
    () => client.signBatch([{ name: "k", data: good.plaintext, version: 1.5 }]),
    () => client.sign("k", BYTES, { jws: "false" }),
    () => client.verify("k", BYTES, undefined),
    () => client.signJwt("k", { exp: new Date() }),
    () => client.signJwt("k", { exp: undefined }),
    () => client.signJwt("k", {}, { headers: { alg: "none" } }),
    () => client.createKey("k", { algorithm: "aes" }),
    () => client.rotateKey("k", { request_id: randomBytes(16) }),
    () => client.encryptStream("k", SECRET, new PassThrough()),
    () => client.encryptStream("k", Readable.from([SECRET]), new PassThrough()),
    () => client.raw.keys.rotateKey({ name: "k", request_id: randomBytes(16) }),
    () => client.raw.crypto.encrypt({ plaintext: 4111 }),
    () => client.raw.crypto.encrypt({ name: "k", plaintext: undefined }),
    () => client.raw.crypto.encrypt({ plaintext: BYTES, read: { minRevision: -1 } }),
    () => client.raw.audit.tailAudit({ unknown: true }).next(),
  ];
  for (const call of calls) {
    await assert.rejects(call, (error) => error instanceof TypeError && !/in-confidence|4111/.test(error.message), String(call));
  }
});

test("a batch sends each item as it was when the caller gave it", async () => {
  const sent = [];
  const cluster = {
    async call(_method, { requests }) {
      sent.push(...requests.map(({ plaintext }) => plaintext[0]));
      return { results: requests.map(() => ({ response: {} })) };
    },
  };
  function* reuseOneBuffer() {
    const plaintext = Buffer.alloc(1);
    for (plaintext[0] = 0; plaintext[0] < 150; plaintext[0]++) yield { name: "k", plaintext };
  }

  await callBatch(cluster, METHODS["Crypto/BatchEncrypt"], reuseOneBuffer(), (item) => item, {});

  assert.deepEqual(sent, [...Array(150).keys()]);
});

test("a signal ends a stream whose source hangs, and a retry cannot use that source", async (t) => {
  const { client } = await connectToSilence(t);
  const controller = new AbortController();
  async function* hang() {
    controller.abort(new RangeError("enough"));
    yield await new Promise(() => {});
  }
  const source = hang();

  await assert.rejects(client.encryptStream("k", source, new PassThrough(), { signal: controller.signal }), RangeError);
  await assert.rejects(client.encryptStream("k", source, new PassThrough()), /already read/);
});

test("a configuration is checked", () => {
  assert.throws(() => new Client({ addr: "a:1", ...files, deadline: 5 }), TypeError);
  assert.throws(() => configFromEnv({ CLAVIGER_DEADLINE_MS: "10s" }), ConfigError);
  for (const list of ["a", "a:0", "a:65536", "[a]:1", ";a:1"]) assert.throws(() => parseAddresses(list), ConfigError, list);

  const parsed = parseAddresses("https://a:1, [::1]:2,a:1;b:3").map(({ host, port, isFar }) => [host, port, isFar]);
  assert.deepEqual(parsed, [["a", 1, false], ["::1", 2, false], ["b", 3, true]]);
});

test("secrets are not printed", async (t) => {
  const { client } = await connectToSilence(t);
  const dataKey = roundTrip("GenerateDataKeyResponse", { plaintext: BYTES });
  const login = roundTrip("LoginResponse", { token: SECRET });
  const error = await client.encrypt("k", BYTES, { timeoutMs: 20 }).catch((error) => error);
  assert.deepEqual([dataKey.plaintext, login.token, error.kind], [BYTES, SECRET, "unavailable"]);
  assert.equal(dataKey.plaintext.buffer.byteLength, BYTES.length);

  for (const value of [client, dataKey, login, error]) {
    assert.doesNotMatch(`${value} ${inspect(value, { depth: null })} ${JSON.stringify(value)}`, /in-confidence|69 6e 2d|105,110,45/);
  }
});

test("a signal and close end calls that wait", async (t) => {
  const { client, server } = await connectToSilence(t);
  const controller = new AbortController();
  const aborted = client.getKey("k", { signal: controller.signal });
  const closed = client.getKey("k");
  await once(server, "connection");

  controller.abort(new RangeError("enough"));
  await assert.rejects(aborted, RangeError);
  client.close();
  await assert.rejects(closed, ConfigError);
});

test("messages keep 64 bits, enums, maps and absent fields", () => {
  const key = { revision: 2n ** 64n - 1n, algorithm: "ALGORITHM_HMAC_SHA256", labels: { a: "b" }, createTime: { seconds: -1n, nanos: 2 } };
  const decoded = roundTrip("Key", key);
  assert.deepEqual({ ...decoded, ...key }, decoded);
  assert.deepEqual(roundTrip("Key", decoded), decoded);
  assert.equal(JSON.parse(JSON.stringify(decoded)).revision, "18446744073709551615");
  assert.equal("rotationPeriod" in decoded, false);
  assert.equal(roundTrip("UpdateKeyRequest", { deletionProtected: false }).deletionProtected, false);
  assert.equal(roundTrip("UpdateKeyRequest", {}).deletionProtected, undefined);
});

test("the retry policies are the released ones", () => {
  const list = readFileSync(process.env.RETRY_POLICIES ?? "../retry-policies.txt", "utf8");
  const rows = [...list.matchAll(/^(\w+\/\w+) +(\w+)$/gm)];
  assert.ok(rows.length > 100);
  for (const [, name, policy] of rows) assert.equal(METHODS[name].retry, policy, name);
});

test("two nodes never create a slow key at once", () => {
  const choose = (name, request) => chooseRetry(METHODS[name], encode(METHODS[name].request, toWire(METHODS[name].request, request)));
  assert.equal(choose("Keys/CreateKey", {}), "ALWAYS");
  assert.equal(choose("Keys/CreateKey", { algorithm: "ALGORITHM_RSA_SIGN_2048" }), "SEQUENTIAL");
  assert.equal(choose("Keys/CreateKeyWithOptions", { protectionLevel: "PROTECTION_LEVEL_HSM" }), "SEQUENTIAL");
});

test("only a node's certificate is accepted", () => {
  const node = "URI:spiffe://a/claviger/node/1";
  const accepts = (subjectaltname, domain, own = {}) => {
    return !verifyNode({ subjectaltname }, { address: { host: "n1" }, files: { own }, domain });
  };
  assert.ok(accepts(`DNS:other, ${node}`, "a"));
  assert.ok(accepts("DNS:n1", undefined, null));
  assert.ok(!accepts("DNS:other", undefined, null));
  assert.ok(!accepts(node, "b"));
  for (const names of ["DNS:n1", `${node}, ${node}`, `${node}/x`, "URI:spiffe://a/claviger/service/1"]) assert.ok(!accepts(names), names);
});

test("a development node that cannot start says why", async () => {
  await assert.rejects(startDevNode({ program: join(folder, "missing") }), { kind: "config", message: /ENOENT/ });
});
