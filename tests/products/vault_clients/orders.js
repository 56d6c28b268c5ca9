// Decrypts CIPHERTEXT twice with node-vault-client, which checks its token's end before the second call. AUTH holds its settings as JSON.
const VaultClient = require("node-vault-client");

async function main() {
  const vault = VaultClient.boot("main", { api: { url: process.env.VAULT_ADDR }, auth: JSON.parse(process.env.AUTH), logger: false });
  for (let call = 0; call < 2; call++) {
    const answer = await vault.write("transit/decrypt/orders", { ciphertext: process.env.CIPHERTEXT });
    console.log(answer.data.plaintext);
  }
}

// The client's renewal timer would keep the process alive.
main().then(() => process.exit(0));
