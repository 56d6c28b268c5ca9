#!/usr/bin/env bash
# Stores a confirmed backup, the key policy and a waiting rotation, from feature level 9: see README.md beside this file.
# Usage: tests/compat/make-waiting-rotation.sh PROGRAMS ARCHIVE
set -euo pipefail

PATH=$(realpath "$1"):$PATH
out=$(realpath -m "$2") here=$(mktemp -d)
cd "$here"
clavigerd dev --data node --listen 127.0.0.1:7480 > /dev/null 2>&1 &
node=$!
trap 'kill $node 2> /dev/null || true; rm -rf "$here"' EXIT
admin() ( . node/env && claviger "$@" )

until admin key policy --rotate-after-backup; do kill -0 $node; sleep 0.2; done
admin key create orders
admin operator snapshot save --out before.snapshot
if admin key rotate orders; then exit 1; fi

kill $node && wait $node
tar -czf "$out" node
