#!/usr/bin/env bash
# Stores AES keys in an HSM, a wrappable key and their SoftHSM token, from feature level 9: see README.md beside this file.
# Usage: tests/compat/make-hsm-encryption.sh PROGRAMS ARCHIVE
set -euo pipefail

PATH=$(realpath "$1"):$PATH
out=$(realpath -m "$2") here=$(mktemp -d)
cd "$here"
clavigerd dev --data node --listen 127.0.0.1:7481 > /dev/null 2>&1 &
node=$!
trap 'kill $node 2> /dev/null || true; rm -rf "$here"' EXIT
admin() ( . node/env && claviger "$@" )
app() ( . node/env-app && claviger "$@" )
until admin key list > /dev/null 2>&1; do kill -0 $node; sleep 0.2; done
kill $node && wait $node

# A development node has no HSM, so its files get a configuration.
export SOFTHSM2_CONF=softhsm2.conf
mkdir tokens
printf 'directories.tokendir = tokens\nlog.level = ERROR\n' > softhsm2.conf
softhsm2-util --init-token --free --label claviger --so-pin 31415926 --pin 271828
(umask 077 && printf 271828 > node/hsm.pin)
cat > node/clavigerd.toml <<END
node = { id = 1, data_dir = "data", cluster = "dev.claviger", region = "dev" }
listen = { clients = "127.0.0.1:7481", peers = "127.0.0.1:0", metrics = "127.0.0.1:0" }
tls.clients = { ca = "tls/callers-ca.pem", cert = "tls/server.pem", key = "tls/server.key" }
tls.peers = { ca = "tls/peers-ca.pem", cert = "tls/peer.pem", key = "tls/peer.key" }
peers = { 1 = "127.0.0.1:7482" }
founders.administrators = ["spiffe://dev.claviger/claviger/operator/me"]
unseal = { kind = "static", file = "slot.key" }
hsm = { module = "/usr/lib/softhsm/libsofthsm2.so", token = "claviger", pin_file = "hsm.pin" }
END
openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256 -out ceremony.pem
softhsm2-util --import ceremony.pem --token claviger --pin 271828 --label ceremony --id 0a1b2c
clavigerd run --config node/clavigerd.toml > log 2>&1 &
node=$!

until admin key create cards --protection hsm; do kill -0 $node; sleep 0.2; done
admin key confirm-backup cards --version 1 --yes
admin key prepare cards
admin key attach wrappable --hsm-id 0a1b2c --algorithm ec_sign_p256_sha256 --exportable-under-wrap
echo 'a card' > message
seq 20000 > long
for file in message long; do app encrypt --key cards $file -o $file.clav; done

kill $node && wait $node
tar -czf "$out" node tokens softhsm2.conf message long ./*.clav
