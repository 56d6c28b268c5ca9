#!/usr/bin/env bash
# Makes the folder of a development node with the grants, former names and audit records of teams: see README.md beside this file.
# Usage: tests/compat/make-teams.sh PROGRAMS ARCHIVE
set -euo pipefail

PATH=$(realpath "$1"):$PATH
out=$(realpath -m "$2") here=$(mktemp -d)
cd "$here"
clavigerd dev --data node --listen 127.0.0.1:7472 > /dev/null 2>&1 &
node=$!
trap 'kill $node 2> /dev/null || true; rm -rf "$here"' EXIT
admin() ( . node/env && claviger "$@" )
app() ( . node/env-app && claviger "$@" )
until admin operator status > /dev/null 2>&1; do kill -0 $node; sleep 0.2; done

admin key create tenants/shop/keys/orders-eu
admin role grant spiffe://dev.claviger/claviger/operator/tina --tenant shop '*=administer'
admin role grant 'spiffe://example.org/ns/shop/*' --tenant shop 'orders-*=encrypt,decrypt'
admin role grant spiffe://example.org/ns/shop/sa/rewrap --tenant shop orders-eu=reencrypt
admin role grant spiffe://dev.claviger/claviger/service/app --tenant shop 'orders-*=encrypt,decrypt'
admin role grant spiffe://example.org/ns/gone/sa/job --tenant shop 'old-*=decrypt'
admin role delete spiffe://example.org/ns/gone/sa/job
echo order > order.txt
app encrypt -k tenants/shop/keys/orders-eu order.txt -o order.clav
admin role list --output json > roles.json

kill $node && wait $node
mkdir -p "$(dirname "$out")"
tar -czf "$out" ./*
