// The calls that the driver does not reach, against `clavigerd dev`. test_typescript.py runs this file.

import assert from "node:assert/strict";
import { createPublicKey, verify } from "node:crypto";
import { mkdtemp, readdir, readFile, rm, stat, truncate, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { PassThrough } from "node:stream";
import { after, before, test } from "node:test";
import { Client } from "@claviger/client";
import { startDevNode } from "@claviger/client/testing";

const name = "tenants/default/keys/k";
const text = Buffer.from("text");
let node, admin, app;

before(async () => {
  node = await startDevNode();
  admin = new Client(node.admin);
  app = new Client(node.app);
  await admin.createKey(name, { rotationPeriodSeconds: 86_400 * 30 });
});
after(() => node.stop());

test("a JWT verifies with the key set after a rotation", async () => {
  await admin.createKey("jwt", { algorithm: "ec_sign_ed25519", labels: { team: "a" } });
  assert.deepEqual((await admin.rotateKey("jwt")).labels, { team: "a" });
  const [header, claims, signature] = (await app.signJwt("jwt", { sub: "é" }, { headers: { typ: null } })).split(".");

  const kid = "tenants/default/keys/jwt/versions/2";
  assert.deepEqual(JSON.parse(Buffer.from(header, "base64url")), { alg: "EdDSA", kid });
  const key = JSON.parse(await app.publicKeySet("jwt")).keys.find((jwk) => jwk.kid === kid);
  assert.ok(verify(null, Buffer.from(`${header}.${claims}`), createPublicKey({ key, format: "jwk" }), Buffer.from(signature, "base64url")));
});

test("a file appears only if all of it is authentic", async (t) => {
  const folder = await mkdtemp(join(tmpdir(), "claviger-"));
  t.after(() => rm(folder, { recursive: true }));
  const [plain, sealed, opened] = ["plain", "sealed", "opened"].map((file) => join(folder, file));
  await writeFile(plain, Buffer.alloc(200_000, 7));
  await app.encryptFile(name, plain, sealed);
  await app.decryptFile(name, sealed, opened);
  assert.equal((await stat(opened)).mode & 0o777, 0o600);

  await truncate(sealed, 150_000);
  await assert.rejects(app.decryptFile(name, sealed, opened), { reason: "undecryptable" });
  await assert.rejects(app.decryptFile(name, join(folder, "missing"), opened), { code: "ENOENT" });
  await assert.rejects(app.decryptFile(name, sealed, opened, { unknown: 1 }), TypeError);
  assert.deepEqual(await readFile(opened), await readFile(plain));
  assert.deepEqual((await readdir(folder)).sort(), ["opened", "plain", "sealed"]);
});

test("a web stream is a source, and a signal ends a source that hangs", async () => {
  assert.equal(await app.encryptStream(name, new Blob([text]).stream(), new PassThrough().resume()), 1);

  const controller = new AbortController();
  const hanging = app.encryptStream(name, new PassThrough(), new PassThrough(), { signal: controller.signal });
  controller.abort(new RangeError("enough"));
  await assert.rejects(hanging, RangeError);
});

test("raw stubs stream in both directions", async () => {
  const outcomes = [];
  for await (const response of app.raw.crypto.pipeline([1, 2].map((id) => ({ id, encrypt: { name, plaintext: text } })))) {
    outcomes.push([response.id, await app.decrypt(name, response.encrypt.ciphertext)]);
  }
  assert.deepEqual(outcomes.sort(), [[1n, text], [2n, text]]);

  await assert.rejects(app.raw.crypto.pipeline([{ encrypt: { plaintext: 7 } }]).next(), TypeError);
  await assert.rejects(app.raw.cluster.saveSnapshot({}).next(), { kind: "denied" });
});

test("a signal ends an open stream with its reason", async () => {
  const controller = new AbortController();
  const requests = new PassThrough({ objectMode: true });
  requests.write({ encrypt: { name, plaintext: text } });
  const responses = app.raw.crypto.pipeline(requests, { signal: controller.signal });
  await responses.next();

  controller.abort(new RangeError("enough"));
  await assert.rejects(responses.next(), RangeError);
});

test("many calls share a signal without a warning", async () => {
  process.once("warning", assert.fail);
  const { signal } = new AbortController();
  await Promise.all(Array.from({ length: 2_000 }, () => app.encrypt(name, text, { signal })));
});

test("a call succeeds although the event loop was blocked", async () => {
  const call = app.encrypt(name, text);
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_500);
  assert.equal((await call).version, 1);
});

test("another trust domain is refused", async () => {
  await assert.rejects(new Client({ ...node.app, domain: "other.example" }).getKey(name), { message: /another trust domain/ });
});
