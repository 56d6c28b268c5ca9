#!/usr/bin/env bash
# Makes the folder of a development node with the formats of feature level 7: see README.md beside this file.
# Usage: tests/compat/make-level-7.sh PROGRAMS ARCHIVE
set -euo pipefail

PATH=$(realpath "$1"):$PATH
out=$(realpath -m "$2") here=$(mktemp -d)
cd "$here"
clavigerd dev --data node --listen 127.0.0.1:7471 > /dev/null 2>&1 &
node=$!
trap 'kill $node 2> /dev/null || true; rm -rf "$here"' EXIT
admin() ( . node/env && claviger "$@" )
app() ( . node/env-app && claviger "$@" )
until admin operator status > /dev/null 2>&1; do kill -0 $node; sleep 0.2; done

seq 14000 > long.txt
admin key create plain
admin key create portable --exportable
for key in plain portable; do app encrypt -k $key -c year=2026 long.txt -o $key.clav; done

admin key create tokens -a ec_sign_p256_sha256
admin key prepare tokens
admin key update tokens --rotate-every 36500
app key public tokens --format jwks > tokens.jwks

admin role grant spiffe://dev.claviger/claviger/service/app --objects acme=create,export,destroy
admin tenant set acme --destroy-after 36500 --objects 10
for name in kept destroyed; do app object create $name --tenant acme; done
app object export destroyed --tenant acme --out destroyed.bin
for verb in revoke destroy; do app object $verb destroyed --tenant acme --yes; done
admin tenant get acme --output json > tenant.json

kill $node && wait $node
mkdir -p "$(dirname "$out")"
tar -czf "$out" ./*
