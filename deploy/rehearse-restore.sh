#!/usr/bin/env bash
# Rehearses a restore on a spare host, as runbooks/rehearse-a-restore.md describes, and then removes the copy.
#
#   rehearse-restore.sh CA BACKUP HOST PROGRAM ARGUMENT...
#
#   CA         the directory of the callers' CA, such as acme/callers
#   BACKUP     a snapshot file, or ssh:HOST for the newest backup of the unit claviger-backup on that host
#   HOST       the spare host. It needs clavigerd, and port 7001 open for you and the custodians
#   PROGRAM    the identity of a program that may decrypt
#   ARGUMENT   the arguments of `claviger decrypt`, such as --key invoices invoice.clav. The script discards the plaintext
#
# Needs jq, ssh, and `claviger` with an administrator's certificate and the addresses of the real nodes.
# shellcheck disable=SC2029 # The remote commands are put together here.
set -euo pipefail

# The cluster must never have used this number.
NODE=${REHEARSAL_NODE:-9999}
# A mandate and a ceremony each last one hour. The node ends after this time, even if this script is killed.
NODE_SECONDS_MAX=3600

fail() {
  echo "rehearse-restore: $*" >&2
  exit 1
}

fail_with_log() {
  tail -n 5 "$work/log" >&2
  fail "$@"
}

clean_up() {
  rm -r "$work"
  [ -n "$remote" ] || return 0

  ssh -n "$host" "[ ! -e $remote/pid ] || kill \$(cat $remote/pid)" || true
  wait
  ssh -n "$host" "rm -r $remote" || fail "the copy is still on $host; stop clavigerd there, and delete $remote"
}

fetch_backup() {
  local from=${backup#ssh:} folder
  if [ "$from" = "$backup" ]; then
    cp "$backup" "$work/snapshot"
    return
  fi

  # systemd reads the files with the destination and its credentials, so that they stay out of sudo's log.
  folder=$(ssh -n "$from" mktemp -d -p /var/tmp)
  ssh -t "$from" "sudo systemd-run --quiet --pipe --collect -p EnvironmentFile=/etc/claviger-backup/env \
    -p EnvironmentFile=-/etc/claviger-backup/credentials.env claviger-backup fetch latest --out $folder/snapshot > /dev/null &&
    sudo chown \$USER $folder/snapshot"
  ssh -n "$from" "cat $folder/snapshot && rm -r $folder" > "$work/snapshot"
}

# The real nodes do not trust the two new CAs. So they refuse the rehearsal node, and the certificate in the program's name.
issue_certificates() {
  local node=${administrator%/claviger/*}/claviger/node/$NODE
  claviger cert create-ca --out "$work/peers"
  claviger cert create-ca --out "$work/programs"

  claviger cert issue --days 1 --ca "$ca" --uri "$node" --dns "${host#*@}" --out "$work/node/server"
  claviger cert issue --days 1 --ca "$work/peers" --uri "$node" --out "$work/node/peer"
  claviger cert issue --days 1 --ca "$work/programs" --uri "$program" --out "$work/program"

  cat "$ca/ca.crt" "$work/programs/ca.crt" > "$work/node/callers-ca.crt"
  cp "$work/peers/ca.crt" "$work/node/peers-ca.crt"
}

install_node() {
  remote=$(ssh -n "$host" mktemp -d /var/tmp/claviger-rehearsal.XXXXXX)
  cat > "$work/node/clavigerd.toml" << END
node = { id = $NODE, data_dir = "$remote/data", cluster = $(jq .cluster <<< "$header"), region = $(jq .region <<< "$header") }
listen = { clients = "0.0.0.0:7001", peers = "127.0.0.1:7002" }
tls.clients = { ca = "callers-ca.crt", cert = "server.crt", key = "server.key" }
tls.peers = { ca = "peers-ca.crt", cert = "peer.crt", key = "peer.key" }
peers = { $NODE = "127.0.0.1:7002" }
founders = { administrators = ["$administrator"] }
END
  tar -C "$work/node" -cf - . | ssh "$host" "tar -C $remote -xmof -"
}

# Waits until the node's seal meets the jq condition $1, or SECONDS reaches $2. A real node at this address does not count.
wait_for_node() {
  local status
  while kill -0 "$session" 2> /dev/null; do
    status=$(claviger operator status --addr "$address" --output json --deadline-ms 1000 2> /dev/null) || true
    [ "$(jq ".endpoints[0].seal | .node == $NODE and $1" <<< "$status")" != true ] || return 0
    [ "$SECONDS" -lt "$2" ] || fail_with_log "the node does not answer at $address; open that port, and run this command again"
    sleep 0.5
  done
  fail_with_log "the node on $host has ended; fix the cause above, and run this command again"
}

start_node() {
  ssh -n "$host" "timeout $NODE_SECONDS_MAX clavigerd run --config $remote/clavigerd.toml & echo \$! > $remote/pid; wait; rm $remote/pid" \
    > "$work/log" 2>&1 &
  session=$!
  wait_for_node true $((SECONDS + 120))
}

restore_backup() {
  local mandate
  claviger operator snapshot restore "$work/snapshot" --addr "$address" > /dev/null
  mandate=$(claviger operator recover --rehearsal --addr "$address" --output json | jq --raw-output .mandate.digest)

  echo "Read the digest aloud. Waiting for $threshold custodians to sign:"
  echo "  claviger custodian consent NAME.share --private-file NAME.custodian --addr $address --rehearsal --no-stay --mandate $mandate"
  wait "$session" || true
  grep -q 'have given their mandate' "$work/log" || fail_with_log "the node has ended before enough custodians signed; run this command again"
}

open_copy() {
  echo "Waiting for $threshold custodians to open the copy:"
  echo "  claviger custodian offer NAME.share --private-file NAME.custodian --addr $address --no-stay"
  wait_for_node '.state == "open"' $((SECONDS + NODE_SECONDS_MAX))
}

[ $# -ge 5 ] || fail "usage: $0 CA BACKUP HOST PROGRAM --key KEY FILE"
ca=$1
backup=$2
host=$3
program=$4
address=${host#*@}:7001

umask 077
work=$(mktemp -d)
remote=
trap clean_up EXIT
mkdir "$work/node"

administrator=$(claviger whoami --output json | jq --raw-output '.uris[0]')
lineage=$(claviger operator status --output json | jq --raw-output .cluster.lineage) ||
  fail "the real cluster is not healthy; fix what \`claviger operator status\` shows first"
issue_certificates > /dev/null

fetch_backup
header=$(claviger operator snapshot inspect "$work/snapshot" --lineage "$lineage" --output json)
threshold=$(jq .shares.threshold <<< "$header")

install_node
start_node
restore_backup
start_node
open_copy

CLAVIGER_CERT=$work/program.crt CLAVIGER_KEY_FILE=$work/program.key claviger decrypt --addr "$address" "${@:5}" > /dev/null
echo "The backup of $(jq --raw-output '.cluster_time_ms / 1000 | floor | todate' <<< "$header") decrypts your file. The restore took $SECONDS seconds."
