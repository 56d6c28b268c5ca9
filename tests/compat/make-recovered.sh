#!/usr/bin/env bash
# Stores a recovered node with skipped version numbers, an RSA-OAEP slot and its SoftHSM token: see README.md beside this file.
# Usage: tests/compat/make-recovered.sh PROGRAMS ARCHIVE
set -euo pipefail

PATH=$(realpath "$1"):$PATH
out=$(realpath -m "$2") here=$(mktemp -d)
cd "$here"
trap 'kill ${node:-} 2> /dev/null || true; rm -rf "$here"' EXIT

uri=spiffe://example.org/claviger
export HOME=$here SOFTHSM2_CONF=softhsm2.conf CLAVIGER_CA=callers/ca.crt CLAVIGER_ADDR=127.0.0.1:7483
as() { CLAVIGER_CERT=$1.crt CLAVIGER_KEY_FILE=$1.key claviger "${@:2}"; }
issue() { claviger cert issue --ca "$1" --out "$2" --uri "$uri/$3" --days 36499 "${@:4}"; }

as_custodians() {
  for who in ada ben; do as $who custodian "$1" shares/$who.share --private-file $who.custodian "${@:2}" < /dev/null; done
}

configure() {
  issue callers "node$1/server" "node/$1" --ip 127.0.0.1
  issue peers "node$1/peer" "node/$1"
  cat > "node$1/clavigerd.toml" <<END
node = { id = $1, data_dir = "data", cluster = "released", region = "here" }
listen = { clients = "$CLAVIGER_ADDR", peers = "127.0.0.1:7484", metrics = "127.0.0.1:0" }
tls.clients = { ca = "../callers/ca.crt", cert = "server.crt", key = "server.key" }
tls.peers = { ca = "../peers/ca.crt", cert = "peer.crt", key = "peer.key" }
peers = { $1 = "127.0.0.1:7484" }
founders.administrators = ["$uri/operator/me"]
END
}

start() {
  clavigerd run --config "node$1/clavigerd.toml" >> log 2>&1 &
  node=$!
  until as me operator status > /dev/null 2>&1 || [ $? = 2 ]; do kill -0 $node; sleep 0.2; done
}

claviger cert create-ca --out callers --algorithm p256 --days 36500
claviger cert create-ca --out peers --days 36500
for who in operator/me service/app custodian/{ada,ben,cleo}; do issue callers "${who#*/}" "$who"; done
for who in ada ben cleo; do claviger custodian keygen --name $uri/custodian/$who --out .; done
echo 'an order' > message

# Version 2 is newer than the snapshot, so it is lost with node 1.
configure 1
start 1
as me operator init --threshold 2 --few-spares --unproven-shares --no-approvals --out shares \
  --administrator $uri/operator/me --custodian={ada,ben,cleo}.custodian.pub
as_custodians offer
as me operator status --wait 60
until as me operator status --output json | jq -e '.cluster.feature_level >= 9'; do kill -0 $node; sleep 0.2; done
as me key create orders
as me role grant $uri/service/app orders=encrypt,decrypt
as app encrypt --key orders message -o before.clav
as me operator snapshot save --out saved.snapshot
as me key rotate orders
as app encrypt --key orders message -o lost.clav
kill $node && wait $node

# A token without AES gets an RSA key. SoftHSM supports OAEP only with SHA-1.
configure 2
mkdir tokens
printf 'directories.tokendir = tokens\nlog.level = ERROR\nslots.mechanisms = CKM_RSA_PKCS_KEY_PAIR_GEN,CKM_RSA_PKCS_OAEP\n' > softhsm2.conf
softhsm2-util --init-token --free --label claviger --so-pin 31415926 --pin 271828
(umask 077 && printf 271828 > node2/hsm.pin)
echo 'hsm = { module = "/usr/lib/softhsm/libsofthsm2.so", token = "claviger", key = "root", pin_file = "hsm.pin" }' >> node2/clavigerd.toml
clavigerd hsm-key --config node2/clavigerd.toml

start 2
as me operator snapshot restore saved.snapshot
mandate=$(as me operator recover --unasked 1 --output json | jq -r .mandate.digest)
as_custodians consent --mandate "$mandate"
wait $node || [ $? = 3 ]

start 2
until as me operator unseal; do kill -0 $node; sleep 0.2; done
as_custodians offer
as me operator status --wait 60
as me key rotate orders --output json > rotated.json
as app encrypt --key orders message -o after.clav
as me operator slot add

kill $node && wait $node
tar -czf "$out" node2 tokens softhsm2.conf {callers,peers}/ca.crt {me,app}.{crt,key} message rotated.json ./*.clav
