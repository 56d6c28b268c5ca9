#!/usr/bin/env bash
# Makes the directories of `claviger plan` and `claviger cert bootstrap`: see README.md beside this file.
# Usage: tests/compat/make-plan.sh PROGRAMS ARCHIVE
set -euo pipefail

PATH=$(realpath "$1"):$PATH
out=$(realpath -m "$2")
here=$(mktemp -d)
trap 'rm -rf "$here"' EXIT
cd "$here"

cat > plan.toml << END
cluster = "acme"
domain = "example.org"
administrators = ["olga", "piet"]
custodians = ["ada", "ben", "cleo", "dan"]
services = ["app"]
open_by = "custodians"
[hosts]
1 = "127.0.0.11"
2 = "127.0.0.12"
3 = "127.0.0.13"
[backup]
host = "127.0.0.10"
to = "/srv/backups/acme"
END
claviger plan plan.toml --out acme
claviger cert bootstrap --out pki --domain example.org --operator olga --custodian ada --service app,backup
date +%s > created
tar -czf "$out" ./*
