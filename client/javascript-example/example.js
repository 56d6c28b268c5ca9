// Encrypts and decrypts with plain gRPC over mutual TLS. README.md says how to run it.
// In a service, use the library in ../typescript instead.

import assert from "node:assert";
import { readFileSync } from "node:fs";
import { isIP } from "node:net";
import { checkServerIdentity } from "node:tls";
import { promisify } from "node:util";
import grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";

const name = process.argv[2] ?? assert.fail("name one key, such as tenants/default/keys/invoices");
const getVariable = (variable) => process.env[variable] ?? assert.fail(`${variable} is not set`);

// Revisions have 64 bits, which do not fit into a JavaScript number.
const definition = loadSync("claviger/v1/crypto.proto", { includeDirs: ["../../proto/proto"], longs: String, defaults: true });

// The stubs would send a number in place of bytes as no bytes, and would drop a field with an unknown name.
const VALID = {
  TYPE_BYTES: (value) => value instanceof Uint8Array,
  TYPE_STRING: (value) => typeof value === "string",
  TYPE_BOOL: (value) => typeof value === "boolean",
  TYPE_UINT32: (value) => value === value >>> 0,
  TYPE_UINT64: (value) => /^\d+$/.test(value),
  TYPE_ENUM: (value, type) => type.value.some((known) => known.name === value),
  TYPE_MESSAGE: (value) => value?.constructor === Object,
};

// Returns the message with the stubs' names, so that both `request_id` and `requestId` work.
function checkMessage(type, message) {
  const checked = {};
  for (const [given, value] of Object.entries(message)) {
    const fieldName = given.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
    const field = type.field.find((known) => known.name === fieldName) ?? assert.fail(`${type.name} has no field ${given}`);
    const innerType = definition[`claviger.v1.${field.typeName}`]?.type;

    const checkValue = (item) => {
      assert(VALID[field.type]?.(item, innerType) ?? true, `${given} has the wrong type`);
      return innerType?.field ? checkMessage(innerType, item) : item;
    };
    const isMap = field.type === "TYPE_MESSAGE" && !innerType;
    checked[fieldName] = field.label === "LABEL_REPEATED" && !isMap ? value.map(checkValue) : checkValue(value);
  }
  return checked;
}

for (const method of Object.values(definition).flatMap(Object.values).filter((member) => member?.requestSerialize)) {
  const serialize = method.requestSerialize;
  method.requestSerialize = (request) => serialize(checkMessage(method.requestType.type, request));
}
const { Crypto } = grpc.loadPackageDefinition(definition).claviger.v1;
const addresses = getVariable("CLAVIGER_ADDR").split(/[,;]/);

// Reads the files each time, because the certificate may have been renewed.
function connect() {
  const [ca, key, certificate] = ["CLAVIGER_CA", "CLAVIGER_KEY_FILE", "CLAVIGER_CERT"].map((variable) => readFileSync(getVariable(variable)));
  // Node refuses an IP address as the TLS server name, which grpc-js would send. Send a placeholder, and check the address.
  const host = addresses[0].replace(/:\d+$/, "").replace(/^\[(.*)\]$/, "$1");
  const verification = isIP(host) ? { checkServerIdentity: (_, shown) => checkServerIdentity(host, shown) } : {};

  // gRPC takes one address. If its DNS name leads to several nodes, the service config retries at the next one.
  return new Crypto(addresses[0], grpc.credentials.createSsl(ca, key, certificate, verification), {
    ...(isIP(host) && { "grpc.ssl_target_name_override": "unnamed.invalid" }),
    "grpc.service_config": readFileSync("../grpc-service-config.json", "utf8"),
    "grpc.keepalive_time_ms": 2000,
    "grpc.keepalive_timeout_ms": 2000,
  });
}
let client = connect();

// Every call of the service Crypto is safe to repeat.
async function call(method, request) {
  const deadline = Date.now() + 10_000;
  for (let retries = addresses.length; ; retries--) {
    const used = client;
    try {
      return await promisify(used[method]).call(used, request, { deadline });
    } catch (error) {
      const mayRetry = [grpc.status.UNAVAILABLE, grpc.status.UNAUTHENTICATED, grpc.status.PERMISSION_DENIED].includes(error.code);
      if (!mayRetry || retries === 0) throw error;
    }

    // Of several calls that fail together, only the first one moves on to the next node.
    if (client === used) {
      addresses.push(addresses.shift());
      client = connect();
      used.close();
    }
  }
}

try {
  // The context binds the ciphertext to its row: Decrypt needs the same one.
  const context = [{ name: "id", value: "42" }];
  const { ciphertext, version, revision } = await call("Encrypt", { name, plaintext: Buffer.from("ada@example.org"), context });
  console.log(`encrypted with version ${version}`);

  // Another node may answer this call. minRevision keeps it from using older data.
  const { plaintext } = await call("Decrypt", { name, ciphertext, context, read: { minRevision: revision } });
  console.log(`decrypted: ${plaintext}`);
} finally {
  client.close();
}
