#!/usr/bin/env bash
# Makes the data of one release that all later ones must open: see README.md beside this file.
# Usage: tests/compat/make.sh PROGRAMS FOLDER; PROGRAMS holds claviger and clavigerd of that release.
set -euo pipefail

programs=$(realpath "$1") out=$(realpath -m "$2")
here=$(mktemp -d "${TMPDIR:-/tmp}/claviger-released-XXXXXX")
export PATH=$programs:$PATH HOME=$here
for name in $(compgen -e CLAVIGER || true); do unset "$name"; done
end() {
  status=$?
  # shellcheck disable=SC2046
  kill $(jobs -p) 2>/dev/null || true
  wait || true
  [ $status -eq 0 ] || tail -n 5 "$here"/*/log "$here"/*/*/log >&2 2>/dev/null || true
  rm -rf "$here"
  exit $status
}
trap end EXIT
days=36500
domain=example.org
uri=spiffe://$domain/claviger

# What a command answers today: later releases must answer the same. The first word names the file, the second the caller.
answer() {
  local file=answers/$1 who=$2
  shift 2
  as "$who"
  claviger --output json "$@" > "$file.json"
  printf '%s\n' "$who" "$@" > "$file.command"
}

# Two lengths: one message, and a stream of several chunks.
plaintexts() {
  echo "two reams of paper" > short.txt
  seq 14000 > long.txt
}

development() {
  mkdir -p "$here/dev/answers" && cd "$here/dev"
  clavigerd dev --data node --listen 127.0.0.1:7470 > log 2>&1 &
  local node=$!
  until [ -e node/env ] && . node/env && claviger operator status > /dev/null 2>&1; do kill -0 $node; sleep 0.2; done
  as() { if [ "$1" = app ]; then . node/env-app; else . node/env; fi; }
  plaintexts
  claviger key create invoices --label owner=finance
  as app
  claviger encrypt --key invoices --context year=2026 -o short.clav short.txt
  as me
  claviger key rotate invoices
  as app
  claviger encrypt --key invoices -o long.clav long.txt
  answer keys me key list
  answer roles me role list
  kill $node && wait $node
  rm log
  tar -C "$here" -czf "$out/dev.tar.gz" dev
}

as() { export CLAVIGER_CERT=pki/$1.crt CLAVIGER_KEY_FILE=pki/$1.key; }

certificates() {
  claviger cert create-ca --out pki/callers --algorithm p256 --days $days
  claviger cert create-ca --out pki/peers --days $days
  # An authority is valid for as long as what it issues later, or it refuses.
  days=$((days - 1))
  issue() { claviger cert issue --ca "pki/$1" --out "$2" --uri "$uri/$3" --days $days "${@:4}"; }
  # The fourth is for a node that takes a snapshot: it has never run.
  for n in 1 2 3 4; do
    issue callers node$n/server "node/$n" --ip 127.0.0.1
    issue peers node$n/peer "node/$n"
  done
  for who in operator/root operator/olga operator/audit service/app service/old custodian/{ada,ben,cleo,dan}; do
    issue callers "pki/${who#*/}" "$who"
  done
  for who in ada ben cleo dan; do claviger custodian keygen --name "$uri/custodian/$who" --out people; done
}

# Node 1 locks its slot by AES-GCM. The library of node 2 says that it has none, so that it wraps.
tokens() {
  local n
  for n in 1 2; do
    mkdir node$n/tokens
    printf 'directories.tokendir = %s\nlog.level = ERROR\n' "$PWD/node$n/tokens" > node$n/softhsm2.conf
  done
  echo 'slots.mechanisms = -CKM_AES_GCM' >> node2/softhsm2.conf
  for n in 1 2; do
    SOFTHSM2_CONF=node$n/softhsm2.conf softhsm2-util --init-token --free --label claviger-$n --so-pin 31415926 --pin 271828
    (umask 077 && printf 271828 > node$n/hsm.pin)
    printf '[hsm]\nmodule = "/usr/lib/softhsm/libsofthsm2.so"\ntoken = "claviger-%s"\nkey = "root"\npin_file = "hsm.pin"\n' $n \
      >> node$n/clavigerd.toml
    SOFTHSM2_CONF=node$n/softhsm2.conf clavigerd hsm-key --config node$n/clavigerd.toml
  done
}

configurations() {
  local others
  for n in 1 2 3 4; do
    others=$'1 = "127.0.0.1:7481"\n2 = "127.0.0.1:7482"\n3 = "127.0.0.1:7483"'
    [ $n = 4 ] && others='4 = "127.0.0.1:7484"'
    cat > node$n/clavigerd.toml <<END
[node]
id = $n
data_dir = "data"
cluster = "released"
region = "here"
[listen]
clients = "127.0.0.1:747$n"
peers = "127.0.0.1:748$n"
metrics = "127.0.0.1:749$n"
[tls.clients]
ca = "../pki/callers/ca.crt"
cert = "server.crt"
key = "server.key"
[tls.peers]
ca = "../pki/peers/ca.crt"
cert = "peer.crt"
key = "peer.key"
[peers]
$others
[founders]
administrators = ["$uri/operator/root"]
[unseal]
kind = "custodians"
[raft]
snapshot_entries = 100
[audit]
strict = true
END
  done
}

# Gives a command that waits for custodians, has two of them approve it, and gives it again.
approved() {
  local number
  as root
  number=$(claviger "$@" 2>&1 || true)
  number=$(grep -oE '[0-9a-f]{32}' <<< "$number")
  for who in ben dan; do
    as $who
    claviger approval sign "$number" --identity people/$who.custodian --yes
  done
  as root
  claviger "$@"
}

cluster() {
  mkdir -p "$here/cluster/answers/online" "$here/cluster/answers/offline" && cd "$here/cluster"
  certificates
  configurations
  tokens
  plaintexts
  for n in 1 2 3; do
    SOFTHSM2_CONF=$PWD/node$n/softhsm2.conf clavigerd run --config node$n/clavigerd.toml > node$n/log 2>&1 &
  done
  local nodes
  nodes=$(jobs -p)
  export CLAVIGER_CA=pki/callers/ca.crt CLAVIGER_ADDR=127.0.0.1:7471,127.0.0.1:7472,127.0.0.1:7473
  as root
  until claviger operator status > /dev/null 2>&1 || [ $? = 2 ]; do sleep 0.2; done
  claviger operator init --threshold 2 --out shares --administrator $uri/operator/root \
    --custodian people/ada.custodian.pub --custodian people/ben.custodian.pub \
    --custodian people/cleo.custodian.pub --custodian people/dan.custodian.pub
  for who in ada cleo; do as $who; claviger custodian offer shares/$who.share --identity people/$who.custodian < /dev/null; done
  as root
  claviger operator status --wait 60
  for who in ben dan; do as $who; claviger custodian rehearse shares/$who.share --identity people/$who.custodian; done

  as root
  claviger role set $uri/operator/olga --kind operator
  claviger role set $uri/operator/audit --kind auditor
  claviger key create invoices --label owner=finance --label env=prod
  claviger key create archive
  claviger key create tenants/acme/keys/backup
  claviger role set $uri/service/app --grant invoices=encrypt,decrypt --grant archive=encrypt,decrypt \
    --grant 'tenants/acme/keys/*=encrypt,decrypt'
  claviger role deny --file pki/old.crt
  encrypt() { as app; claviger encrypt --key "$2" "${@:4}" -o "$1" "$3"; as root; }
  encrypt first.clav invoices short.txt --context year=2026
  claviger key rotate invoices
  encrypt second.clav invoices long.txt
  claviger operator snapshot save --out before.snapshot
  claviger operator rotate-root
  claviger key rotate invoices
  encrypt third.clav invoices short.txt
  encrypt archived.clav archive short.txt
  claviger key disable archive
  encrypt old-version.clav tenants/acme/keys/backup short.txt
  claviger key rotate tenants/acme/keys/backup
  claviger key update tenants/acme/keys/backup --min-decrypt-version 2
  encrypt backup.clav tenants/acme/keys/backup long.txt
  for n in 1 2; do CLAVIGER_ADDR=127.0.0.1:747$n approved operator slot add; done
  claviger operator snapshot save --out after.snapshot
  claviger operator transcript save --out openings.transcripts

  answer online/keys root key list
  answer online/keys-of-acme root key list --tenant acme
  answer online/roles root role list
  answer online/denied root role denied
  answer online/slots root operator slot list
  answer online/shares root operator shares
  answer online/approvals root approval list
  answer offline/transcript root operator transcript verify openings.transcripts
  answer offline/before root operator snapshot inspect before.snapshot
  answer offline/after root operator snapshot inspect after.snapshot
  for who in ada ben cleo dan; do
    answer offline/share-of-$who $who custodian verify shares/$who.share --identity people/$who.custodian
  done
  # shellcheck disable=SC2086
  kill $nodes
  # shellcheck disable=SC2086
  wait $nodes
  for n in 1 2 3; do
    # shellcheck disable=SC2046
    answer offline/log-of-$n audit audit verify --cert node$n/peer.crt $(find node$n/data -name 'audit-*' | sort)
    rm node$n/log
  done
  tar -C "$here" -czf "$out/cluster.tar.gz" cluster
}

mkdir -p "$out"
(development)
cluster
