#!/usr/bin/env bash
# Stores a voter, a learner that was cut off, and a witness, with the other records of feature level 10: see README.md beside this file.
# Usage: tests/compat/make-level-10.sh PROGRAMS ARCHIVE
set -euo pipefail

PATH=$(realpath "$1"):$PATH
out=$(realpath -m "$2") here=$(mktemp -d)
mkdir "$here/level-10"
cd "$here/level-10"
nodes=()
trap 'kill "${nodes[@]}" 2> /dev/null || true; rm -rf "$here"' EXIT

uri=spiffe://example.org/claviger
export HOME=$here CLAVIGER_CA=pki/callers/ca.crt CLAVIGER_ADDR=127.0.0.1:7471
as() { CLAVIGER_CERT=pki/$1.crt CLAVIGER_KEY_FILE=pki/$1.key claviger "${@:2}"; }
issue() { claviger cert issue --ca "pki/$1" --out "$2" --uri "$uri/$3" --days 36499 "${@:4}"; }

# await CONDITION COMMAND...: repeats the administrator's command until its JSON meets the condition.
await() {
  until { as me "${@:2}" --output json 2> /dev/null || true; } | jq --null-input --exit-status "input | $1" &> /dev/null; do
    [ $SECONDS -lt 60 ] || { tail log; echo "not reached: $1" >&2; exit 1; }
    sleep 0.2
  done
}

# answer FILE COMMAND...: keeps what the administrator's command answers. Later releases must answer the same.
answer() {
  as me "${@:2}" --output json > "answers/$1.json"
  printf '%s\n' me "${@:2}" > "answers/$1.command"
}

configure() {
  issue callers "node$1/server" "node/$1" --ip 127.0.0.1
  issue peers "node$1/peer" "node/$1"
  cat > "node$1/clavigerd.toml" <<END
node = { id = $1, data_dir = "data", cluster = "released", region = "here" }
listen = { clients = "127.0.0.1:747$1", peers = "127.0.0.1:748$1", metrics = "127.0.0.1:0", drain_ms = 0 }
tls.clients = { ca = "../pki/callers/ca.crt", cert = "server.crt", key = "server.key" }
tls.peers = { ca = "../pki/peers/ca.crt", cert = "peer.crt", key = "peer.key" }
founders.administrators = ["$uri/operator/me"]
END
  # The witness has no slot.
  [ "$1" = 3 ] || echo 'unseal = { kind = "static", file = "../slot.key" }' >> "node$1/clavigerd.toml"
  { echo '[peers]'; for peer in $(seq "$1"); do echo "$peer = \"127.0.0.1:748$peer\""; done; } >> "node$1/clavigerd.toml"
}

start() {
  clavigerd run --config "node$1/clavigerd.toml" "${@:2}" >> log 2>&1 &
  nodes[$1]=$!
}

stop() {
  kill "${nodes[$1]}"
  wait "${nodes[$1]}"
}

claviger cert create-ca --out pki/callers --algorithm p256 --days 36500
claviger cert create-ca --out pki/peers --days 36500
for who in operator/me service/app; do issue callers "pki/${who#*/}" "$who"; done
for node in 1 2 3; do configure $node; done
(umask 077 && openssl rand -hex 32 > slot.key)
echo 'an order' > message

start 1
await . operator status
as me operator init --static-slot --administrator $uri/operator/me
await '.cluster.feature_level >= 10' operator status
as me operator join 2 --ticket 2.ticket
as me operator join 3 --ticket 3.ticket --witness
start 2 --join 2.ticket
start 3 --join 3.ticket

as me key create orders
as me key create root-ca --algorithm ec_sign_p256_sha256
as me key create tenants/cards/keys/numbers
as me role grant $uri/service/app orders=encrypt,decrypt root-ca=sign,verify tenants/cards/keys/numbers=encrypt,decrypt
as me key rotate root-ca
as app sign --key root-ca --version 1 message --out old.sig
await '.key.versions[0].last_old_signature_time' key get root-ca

as me key policy --max-rotation-period 36500 --serve-cut-off 12
as me key policy --exempt root-ca
as me key policy --tenant cards --serve-cut-off 0
as me tenant set transit --keys 10
as me key policy --tenant transit --shared-with-old-server
as me credential create $uri/service/app --expires never --login-lifetime 32 > /dev/null
await '.cluster.nodes[1].cut_off_seconds_left' operator status
as me role list --addr 127.0.0.1:7472

mkdir answers
answer policy key policy
for tenant in cards transit; do answer $tenant key policy --tenant $tenant; done
answer root-ca key get root-ca
answer credentials credential list

stop 1
as app encrypt --key orders message -o cut-off.clav --addr 127.0.0.1:7472
stop 2
stop 3
rm log
tar -C "$here" -czf "$out" level-10
