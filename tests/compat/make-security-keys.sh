#!/usr/bin/env bash
# Makes the folder of a development node with a security key of each type: see README.md beside this file.
# Usage: tests/compat/make-security-keys.sh PROGRAMS ARCHIVE
set -euo pipefail

PATH=$(realpath "$1"):$PATH
out=$(realpath -m "$2") samples=$(realpath "$(dirname "$0")/../../node/core/src/security_key/samples") here=$(mktemp -d)
cd "$here"
clavigerd dev --data node --listen 127.0.0.1:7472 > /dev/null 2>&1 &
node=$!
trap 'kill $node 2> /dev/null || true; rm -rf "$here"' EXIT
admin() ( . node/env && claviger "$@" )
until admin operator status > /dev/null 2>&1; do kill -0 $node; sleep 0.2; done

for key in "$samples"/*.pub; do admin security-key add "$key"; done
admin security-key list --output json > list.json

kill $node && wait $node
tar -czf "$out" ./*
