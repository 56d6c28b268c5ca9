#!/usr/bin/env bash
# Stores keys in an HSM, together with their SoftHSM token: see README.md beside this file.
# Usage: tests/compat/make-hsm-keys.sh PROGRAMS ARCHIVE
set -euo pipefail

PATH=$(realpath "$1"):$PATH
out=$(realpath -m "$2") here=$(mktemp -d)
cd "$here"
clavigerd dev --data node --listen 127.0.0.1:7476 > /dev/null 2>&1 &
node=$!
trap 'kill $node 2> /dev/null || true; rm -rf "$here"' EXIT
admin() ( . node/env && claviger "$@" )
app() ( . node/env-app && claviger "$@" )
until admin key list; do kill -0 $node; sleep 0.2; done
kill $node && wait $node

# A development node has no HSM, so its files get a configuration.
export SOFTHSM2_CONF=softhsm2.conf
mkdir tokens
printf 'directories.tokendir = tokens\nlog.level = ERROR\n' > softhsm2.conf
softhsm2-util --init-token --free --label claviger --so-pin 31415926 --pin 271828
(umask 077 && printf 271828 > node/hsm.pin)
cat > node/clavigerd.toml <<END
node = { id = 1, data_dir = "data", cluster = "dev.claviger", region = "dev" }
listen = { clients = "127.0.0.1:7476", peers = "127.0.0.1:0", metrics = "127.0.0.1:0" }
tls.clients = { ca = "tls/callers-ca.pem", cert = "tls/server.pem", key = "tls/server.key" }
tls.peers = { ca = "tls/peers-ca.pem", cert = "tls/peer.pem", key = "tls/peer.key" }
peers = { 1 = "127.0.0.1:7477" }
founders.administrators = ["spiffe://dev.claviger/claviger/operator/me"]
unseal = { kind = "static", file = "slot.key" }
hsm = { module = "/usr/lib/softhsm/libsofthsm2.so", token = "claviger", key = "root", pin_file = "hsm.pin" }
END
clavigerd hsm-key --config node/clavigerd.toml
openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256 -out ceremony.pem
softhsm2-util --import ceremony.pem --token claviger --pin 271828 --label ceremony --id 0a1b2c
clavigerd run --config node/clavigerd.toml > log 2>&1 &
node=$!

until admin key create ec_sign_ed25519 --algorithm ec_sign_ed25519 --protection hsm; do kill -0 $node; sleep 0.2; done
admin key create rsa_sign_2048 --algorithm rsa_sign_2048 --protection hsm
admin key attach attached --hsm-id 0a1b2c --algorithm ec_sign_p256_sha256
admin key prepare attached
echo 'a release' > message
for key in ec_sign_ed25519 rsa_sign_2048 attached; do app sign --key $key message -o $key.sig; done

kill $node && wait $node
tar -czf "$out" node tokens softhsm2.conf message ./*.sig
