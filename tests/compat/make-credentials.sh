#!/usr/bin/env bash
# Makes the folder of a development node with credentials and an issuer: see README.md beside this file.
# Usage: tests/compat/make-credentials.sh PROGRAMS ARCHIVE
set -euo pipefail

PATH=$(realpath "$1"):$PATH
out=$(realpath -m "$2") here=$(mktemp -d)
cd "$here"
clavigerd dev --data node --listen 127.0.0.1:7473 --token-grpc 127.0.0.1:7474 > /dev/null 2>&1 &
node=$!
trap 'kill $node 2> /dev/null || true; rm -rf "$here"' EXIT
admin() ( . node/env && claviger "$@" )
with_token() ( . node/env && CLAVIGER_ADDR=127.0.0.1:7474 CLAVIGER_CERT='' CLAVIGER_KEY_FILE='' CLAVIGER_TOKEN_FILE=$1 claviger "${@:2}" )
base64url() { basenc --base64url --wrap 0 | tr -d =; }
until admin operator status > /dev/null 2>&1; do kill -0 $node; sleep 0.2; done

job=spiffe://example.org/ns/shop/sa/job
admin key create tenants/shop/keys/orders
admin role grant $job --tenant shop orders=encrypt,decrypt
admin credential create $job --tenant shop --expires never -o access.key
admin credential delete "$(admin credential create spiffe://example.org/ns/gone/sa/job --output json | jq -r .id)"

openssl genpkey -algorithm ed25519 -out issuer.pem
printf '{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"k","x":"%s"}]}' "$(openssl pkey -in issuer.pem -pubout -outform der | tail -c 32 | base64url)" > jwks.json
admin issuer set ci --iss https://ci.example.org --audience claviger --keys jwks.json --max-age 36500d --refresher $job
admin credential create $job --issuer ci --subject shop --claim env=release
# It expires in the year 2100.
printf %s.%s "$(printf '{"alg":"EdDSA","kid":"k"}' | base64url)" \
  "$(printf '{"iss":"https://ci.example.org","aud":"claviger","sub":"shop","env":"release","exp":4102444800}' | base64url)" > signed
echo "$(cat signed).$(openssl pkeyutl -sign -rawin -inkey issuer.pem -in signed | base64url)" > job.jwt

echo order > order.txt
with_token access.key encrypt -k tenants/shop/keys/orders order.txt -o order.clav
with_token job.jwt decrypt -k tenants/shop/keys/orders order.clav | cmp - order.txt
until admin credential list --output json | tee credentials.json | jq --exit-status '[.credentials[].last_use] | all' > /dev/null; do sleep 0.2; done
admin issuer list --output json > issuers.json

kill $node && wait $node
mkdir -p "$(dirname "$out")"
tar -czf "$out" ./*
