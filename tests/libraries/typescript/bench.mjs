// Compares the rate of encryptions through the TypeScript library and through the bare stub. Its argument is the folder of the .proto files.

import { readFileSync } from "node:fs";
import { checkServerIdentity } from "node:tls";
import { promisify } from "node:util";
import { Client, configFromEnv } from "@claviger/client";
import grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";

const name = "tenants/default/keys/bench";
const plaintext = Buffer.alloc(256);
const TURNS = 41;
const WARM_UP_TURNS = 10;
const AIM = 0.9;

// Both sides must ask the same node: a follower answers later than the leader.
const config = configFromEnv();
const [addr] = config.addr.split(/[,;]/);
const client = new Client({ ...config, addr });

const definition = loadSync("claviger/v1/crypto.proto", { includeDirs: [process.argv[2]], longs: String, defaults: true });
const files = [config.caFile, config.keyFile, config.certFile].map((path) => readFileSync(path));
// grpc-js would send the IP address as the TLS server name, which Node.js refuses. So it sends another name, and checks the address.
const credentials = grpc.credentials.createSsl(...files, { checkServerIdentity: (_, certificate) => checkServerIdentity("127.0.0.1", certificate) });
const options = { "grpc.ssl_target_name_override": "localhost" };
const stub = new (grpc.loadPackageDefinition(definition).claviger.v1.Crypto)(addr, credentials, options);
const callBare = (method, request) => promisify(stub[method]).call(stub, request, { deadline: Date.now() + 10_000 });

/** Prints the median ratio of short turns, so that both sides meet the same load of the machine. */
async function compare(what, callsPerTurn, library, bare) {
  const measure = async (call) => {
    const began = performance.now();
    for (let count = 0; count < callsPerTurn; count++) await call();
    return performance.now() - began;
  };

  const ratios = [];
  for (let turn = 0; turn < WARM_UP_TURNS + TURNS; turn++) ratios.push((await measure(bare)) / (await measure(library)));
  const median = ratios.slice(WARM_UP_TURNS).sort((a, b) => a - b)[TURNS >> 1];
  const title = `TypeScript: the rate of ${what} against the bare stub`;
  console.log(JSON.stringify({ name: title, measured: Number(median.toFixed(3)), aim: AIM, at_most: false }));
}

const makeRequest = () => ({ name, plaintext, context: [{ name: "row", value: "7" }] });
const makeItem = () => ({ name, plaintext, context: { row: "7" } });
const hundred = (make) => Array.from({ length: 100 }, make);

await compare("encryptions", 100, () => client.encrypt(name, plaintext, { context: { row: "7" } }), () => callBare("Encrypt", makeRequest()));
await compare("batches", 10, () => client.encryptBatch(hundred(makeItem)), () => callBare("BatchEncrypt", { requests: hundred(makeRequest) }));
client.close();
stub.close();
