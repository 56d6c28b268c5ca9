// Decrypts a message of the AWS Encryption SDK to standard output: `node decrypt.js KEY_ARN FILE`.

const { readFileSync } = require("node:fs");
const { KmsKeyringNode, buildClient } = require("@aws-crypto/client-node");

const [key, file] = process.argv.slice(2);
buildClient()
  .decrypt(new KmsKeyringNode({ keyIds: [key] }), readFileSync(file))
  .then(({ plaintext }) => process.stdout.write(plaintext));
