// The driver of the TypeScript library, as README.md describes it.

import { createReadStream, createWriteStream } from "node:fs";
import { createInterface } from "node:readline";
import { ClavigerError, Client } from "@claviger/client";

const BYTES_FIELDS = ["plaintext", "ciphertext", "data", "signature", "request_id"];

function toJson(result) {
  if (result instanceof ClavigerError || result?.syscall) {
    return { error: { kind: result.kind ?? "io", reason: result.reason ?? "", detail: result.detail, message: String(result) } };
  }
  if (result instanceof Error) throw result;
  if (Buffer.isBuffer(result)) return { plaintext: result.toString("hex") };

  const { plaintext, ciphertext, signature, version, pem, name, primaryVersion } = result ?? {};
  const hex = (bytes) => bytes?.toString("hex");
  return { plaintext: hex(plaintext), ciphertext: hex(ciphertext), signature: hex(signature), version, pem, name, primary_version: primaryVersion };
}

const toItem = ({ new_context: newContext, ...item }) => (newContext ? { ...item, newContext } : item);

async function answer(client, request) {
  const { op, name, context, data, version } = request;
  const method = op.replace(/_(.)/g, (_, letter) => letter.toUpperCase());

  switch (op) {
    case "encrypt":
    case "decrypt":
      return toJson(await client[method](name, request.plaintext ?? request.ciphertext, { context }));
    case "re_encrypt": {
      const options = { context, destination: request.destination, newContext: request.new_context };
      return toJson(await client.reEncrypt(name, request.ciphertext, options));
    }
    case "encrypt_batch":
    case "decrypt_batch":
    case "re_encrypt_batch":
    case "sign_batch":
      return { results: (await client[method](request.items.map(toItem))).map(toJson) };
    case "generate_data_key":
      return toJson(await client.generateDataKey(name, { context }));
    case "random_bytes":
      return { data: (await client.randomBytes(request.length)).toString("hex") };
    case "sign":
      return toJson(await client.sign(name, data, { jws: request.jws, version }));
    case "verify":
      return toJson(await client.verify(name, data, request.signature, { version }));
    case "public_key":
      return toJson(await client.publicKey(name, { version }));
    case "public_key_set":
      return { jwks: await client.publicKeySet(name) };
    case "create_key":
      return toJson(await client.createKey(name, { algorithm: request.algorithm, requestId: request.request_id }));
    case "get_key":
    case "rotate_key":
    case "destroy_key":
      return toJson(await client[method](name));
    case "list_keys":
      return { names: (await client.listKeys({ tenant: request.parent })).map((key) => key.name) };
    case "encrypt_file":
    case "decrypt_file":
      await client[method.replace("File", "Stream")](name, createReadStream(request.input), createWriteStream(request.output), { context });
      return {};
    case "revision":
      return { revision: Number(client.revision) };
    case "at_least":
      return toJson(client.atLeast(BigInt(request.revision)));
    default:
      throw new Error(`unknown op ${op}`);
  }
}

let client;
let configError;
try {
  client = new Client();
} catch (error) {
  configError = error;
}

// The driver does not close its client, and so shows that an idle client lets the process end.
for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line, (name, value) => (BYTES_FIELDS.includes(name) && typeof value === "string" ? Buffer.from(value, "hex") : value));
  console.log(JSON.stringify(configError ? toJson(configError) : await answer(client, request).catch(toJson)));
}
