#!/usr/bin/env bash
# Stores wide key names, aliases, annotations and the algorithms of feature level 8: see README.md beside this file.
# Usage: tests/compat/make-aliases.sh PROGRAMS ARCHIVE
set -euo pipefail

PATH=$(realpath "$1"):$PATH
out=$(realpath -m "$2") here=$(mktemp -d)
cd "$here"
clavigerd dev --data node --listen 127.0.0.1:7476 > /dev/null 2>&1 &
node=$!
trap 'kill $node 2> /dev/null || true; rm -rf "$here"' EXIT
admin() ( . node/env && claviger "$@" )
app() ( . node/env-app && claviger "$@" )

until admin key create KEK-Orders --description 'Für Bestellungen' --tag 'Cost Centre=4711'; do kill -0 $node; sleep 0.2; done
admin role grant spiffe://example.org/ns/kafka/sa/proxy 'KEK-*=encrypt'
admin key alias create shop/orders KEK-Orders
# The longest former name.
admin key alias create "$(printf 'old%0247d' 0)" KEK-Orders
admin key alias delete "$(printf 'old%0247d' 0)"
echo 'an order' > message
app encrypt --key KEK-Orders message -o message.clav
for algorithm in rsa_sign_2048 ec_sign_p521_sha512 ec_sign_secp256k1_sha256; do
  admin key create $algorithm --algorithm $algorithm
  app sign --key $algorithm --hash sha384 message -o $algorithm.sig
done

kill $node && wait $node
tar -czf "$out" node message* ./*.sig
