#!/usr/bin/env bash
# Makes the folder of a development node with keys of every kind, state and policy: see README.md beside this file.
# Usage: tests/compat/make-keys.sh PROGRAMS ARCHIVE
set -euo pipefail

PATH=$(realpath "$1"):$PATH
out=$(realpath -m "$2") here=$(mktemp -d)
cd "$here"
clavigerd dev --data node --listen 127.0.0.1:7471 --short-periods > /dev/null 2>&1 &
node=$!
trap 'kill $node 2> /dev/null || true; rm -rf "$here"' EXIT
admin() ( . node/env && claviger "$@" )
app() ( . node/env-app && claviger "$@" )
until admin operator status > /dev/null 2>&1; do kill -0 $node; sleep 0.2; done

echo "two reams of paper" > short.txt
seq 14000 > long.txt
admin key create portable --exportable --protected
for name in short long; do app encrypt -k portable -c year=2026 $name.txt -o $name.clav; done
for name in hmac_sha384 ec_sign_ed25519 ec_sign_p256_sha256 pq_sign_ml_dsa_65 rsa_sign_pss_2048_sha256; do
  admin key create $name -a $name
  app sign -k $name short.txt -o $name.sig
done
for name in ml_kem_768 kem_xwing ecdh_x25519 ecdh_p384 rsa_decrypt_oaep_2048_sha256 rsa_oaep_4096_sha256_aes_256; do
  admin key create $name -a $name
  app key public $name > $name.pub
done
admin key import imported <(openssl genpkey -algorithm ed25519) -a ec_sign_ed25519 --wrapping-key rsa_oaep_4096_sha256_aes_256
app sign -k imported short.txt -o imported.sig

admin key create states --destroy-after 2s --rotate-every 36500
app encrypt -k states short.txt > /dev/null
for _ in 2 3 4; do admin key rotate states; done
admin key destroy states --version 1 --yes
until admin key get states | grep destroyed; do sleep 1; done
admin tenant set default --destroy-after 36500
admin key destroy states --version 2 --yes
admin key disable states --version 3
admin key get states --output json > states.json
admin tenant set acme --rotate-every 90 --destroy-after 45 --keys 10 --output json > tenant.json

kill $node && wait $node
mkdir -p "$(dirname "$out")"
tar -czf "$out" ./*
