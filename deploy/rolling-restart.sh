#!/usr/bin/env bash
# Restarts the nodes of a cluster one at a time, and waits until the cluster is healthy before each restart.
#
#   deploy/rolling-restart.sh [-n] NODE=PLACE...
#
#   NODE    a node's number
#   PLACE   ssh:HOST for the unit clavigerd on that host (set UNIT for another name), or unit:UNIT for a unit on this host
#   -n      check whether the restart could begin, and restart nothing
#
#   deploy/rolling-restart.sh 1=ssh:claviger-1.example.org 2=ssh:claviger-2.example.org 3=ssh:claviger-3.example.org
#
# Needs `claviger` with the certificate of an operator and all nodes in CLAVIGER_ADDR (or in its configuration file), jq, and
# permission to restart the units (if you are not root, set SYSTEMCTL="sudo -n systemctl").
#
# A restarted node is sealed. The script waits until the node has caught up, because a ceremony skips a lagging node. Then it gives
# the node time to open automatically. If the node stays sealed, the script asks for custodians, so have enough of them ready.
# These variables set the longest waits, in seconds:
#
#   WAIT_HSM_S     for the node's HSM or unwrap program (90)
#   WAIT_PEERS_S   for its peers, which open it if `[unseal] by_peers` is set (5)
#   WAIT_OPEN_S    for the custodians (3600, the lifetime of a ceremony)
#
# The script stops at the first problem and does not touch the remaining nodes. Fix the problem, then run it again with those nodes.
set -euo pipefail

UNIT=${UNIT:-clavigerd}
WAIT_OPEN_S=${WAIT_OPEN_S:-3600}
# The unit may take 45 s to stop and ten minutes to start; then it must catch up.
WAIT_CAUGHT_UP_S=${WAIT_CAUGHT_UP_S:-600}
WAIT_LEAD_S=${WAIT_LEAD_S:-30}
# A starting node runs its unwrap program twice, and each run may take 30 s.
WAIT_HSM_S=${WAIT_HSM_S:-90}
# A sealed node asks its peers every 2 s. The status does not show `by_peers`, so this wait applies to every node.
WAIT_PEERS_S=${WAIT_PEERS_S:-5}
LOOK_EVERY_S=${LOOK_EVERY_S:-2}
read -ra SYSTEMCTL <<<"${SYSTEMCTL:-systemctl}"

order=()
declare -A places
# The last status as JSON, and the error message if reading it failed.
status=
silence=

main() {
  local only_look=
  if [ "${1:-}" = -n ]; then
    only_look=yes
    shift
  fi
  [ $# -gt 0 ] || stop "name the nodes to restart: $0 [-n] NODE=ssh:HOST... or NODE=unit:UNIT..."
  command -v jq >/dev/null || stop "jq is missing: install it"
  read_places "$@"
  must_be_whole
  for node in "${order[@]}"; do must_be_at_its_place "$node"; done
  say "nodes ${order[*]} can be restarted"
  [ -z "$only_look" ] || return 0
  for node in "${order[@]}"; do restart "$node"; done
  say "done: the cluster is whole, and nodes ${order[*]} were restarted"
}

read_places() {
  local argument node place
  for argument in "$@"; do
    node=${argument%%=*} place=${argument#*=}
    [[ $node =~ ^[1-9][0-9]*$ && $place =~ ^(ssh|unit):[A-Za-z0-9_@][A-Za-z0-9_.@:-]*$ ]] ||
      stop "$argument: expected NODE=ssh:HOST or NODE=unit:UNIT, such as 1=ssh:claviger-1.example.org"
    [ -z "${places[$node]:-}" ] || stop "node $node is named twice"
    places[$node]=$place
    order+=("$node")
  done
}

restart() {
  local node=$1 pid target hsm_before
  must_be_whole
  # Read this now: after the restart, the node reports no HSM until its unwrap program has finished once.
  hsm_before=$(hsm_state "$node")
  hand_over "$node"
  pid=$(node_says "$node" .pid)
  say "node $node restarts"
  control "$node" restart || stop "node $node: systemctl could not restart it; read the log of its unit with \`journalctl -u\`"
  await "$WAIT_CAUGHT_UP_S" answers_with_new_pid "$node" "$pid" ||
    stop "node $node does not answer after its restart; read its log, and run \`claviger operator status\`"
  target=$(ask '[.cluster.nodes[] | select(.reachable) | .applied_index] | max')
  await "$WAIT_CAUGHT_UP_S" has_applied "$node" "$target" ||
    stop "node $node has not caught up to entry $target; \`claviger operator status\` shows its progress"
  if [ "$(node_says "$node" '.state == "sealed" and (.witness | not)')" = true ] && ! opens_itself "$node" "$hsm_before"; then
    call_custodians "$node"
  fi
  await "$WAIT_OPEN_S" whole ||
    stop "node $node was restarted, but the cluster is not healthy: $(trouble)"
  say "node $node is $(node_says "$node" 'if .witness then "a witness" else "open" end') and has caught up"
}

# A stopping node transfers leadership by itself. Asking first means that the cluster never waits for the transfer.
hand_over() {
  local node=$1
  [ "$(ask .cluster.leader)" = "$node" ] || return 0
  say "node $node is the leader; transferring leadership"
  claviger operator transfer-leader >/dev/null || stop "node $node could not transfer leadership; run \`claviger operator status\`"
  await "$WAIT_LEAD_S" is_led_by_another "$node" ||
    stop "node $node has no successor as leader after $WAIT_LEAD_S s; run \`claviger operator status\`"
}

# Waits while the node may still open without custodians. Fails if the node stays sealed.
opens_itself() {
  local node=$1 hsm_before=$2
  if [ -n "$hsm_before$(hsm_state "$node")" ]; then
    say "node $node has caught up; waiting up to $WAIT_HSM_S s for its HSM or unwrap program"
    await "$WAIT_HSM_S" hsm_has_finished "$node" || say "node $node is still sealed after $WAIT_HSM_S s; its log says why"
  fi
  await "$WAIT_PEERS_S" is_open "$node"
}

call_custodians() {
  local node=$1
  if [ "$(ask '[.endpoints[].seal // empty] | first | .slot_kind')" = static ]; then
    say "node $node has caught up and opens itself with its static slot"
    return
  fi
  say "node $node has caught up and is SEALED. Custodians open it now. $(ask \
    '[.endpoints[].seal // empty] | first | "\(.threshold) of \(.shares)"') custodians must each run:"
  say "    claviger custodian offer SHARE_FILE --private-file FILE"
}

# Queries on the status. If a read returns no status, the waiting caller retries.

look() {
  local code=0
  # Exit status 2: a node is sealed. 3: no node can answer. Both print a status. 1: no node answered, and the message says why.
  status=$(claviger operator status --output json 2>&1) || code=$?
  silence=
  case $code:$status in
    "0:{"* | "2:{"* | "3:{"*) ;;
    *) silence=${status:-claviger exited $code} status=null ;;
  esac
  [ -z "$silence" ]
}

ask() { jq -r "$1" <<<"$status"; }

node_says() { ask "first(.cluster.nodes[]? | select(.node == $1)) | $2"; }

# Prints the node's `auto_unseal`, or nothing if the node reports no HSM. Falls back to `hsm`, because `auto_unseal` is empty until the
# node has tried its slots, and on nodes before 0.4.0.
hsm_state() {
  ask "first(.cluster.nodes[]?, .endpoints[]?.seal | select(.node == $1) | .auto_unseal, .hsm | values | select(. != \"\"))"
}

# Prints the first problem, or nothing if the cluster is healthy.
trouble() {
  if [ -n "$silence" ]; then
    jq -Rr '(fromjson? | .error? | "claviger: \(.message)" + if .next then "; \(.next)" else "" end) // .' <<<"$silence"
    return
  fi
  ask 'if .cluster == null then "no node reports the status of the cluster"
    elif .cluster.leader == 0 then "there is no leader"
    else [ (.cluster.nodes[] | select(.wanted != "retired") | if .reachable | not then "node \(.node) is unreachable"
                               elif .witness and .state == "sealed" then empty
                               elif .state != "open" then "node \(.node) is \(.state)"
                               elif .serving == false then "node \(.node) cannot answer (\(.not_serving_reason))"
                               else empty end),
           (.endpoints[] | select(.no_member | not) | if .error then "\(.endpoint): \(.error)"
                           elif .seal.serving == false and (.seal.witness | not) then "node \(.seal.node) cannot answer (\(.seal.not_serving_reason))"
                           elif .cannot_reach | length > 0 then "node \(.seal.node) cannot reach node \(.cannot_reach[0])"
                           else empty end) ] | first // empty
    end'
}

whole() { look && [ -z "$(trouble)" ]; }

is_led_by_another() { look && [ "$(ask '.cluster.leader // 0')" != 0 ] && [ "$(ask .cluster.leader)" != "$1" ]; }

answers_with_new_pid() {
  look && [ "$(ask '.cluster.leader // 0')" != 0 ] && [ "$(node_says "$1" .reachable)" = true ] &&
    [ "$(node_says "$1" .pid)" != "$2" ]
}

is_open() { look && [ "$(node_says "$1" .state)" = open ]; }

# True if the node is open, or if waiting cannot help. `hsm_away` is not final, because the node retries.
hsm_has_finished() { is_open "$1" || [[ $(hsm_state "$1") =~ ^(needs_custodians|no_slot|wrong_key|no_hsm)$ ]]; }

has_applied() { look && [ "$(node_says "$1" ".reachable and .applied_index >= $2")" = true ]; }

await() {
  local until=$((SECONDS + $1))
  shift
  until "$@"; do
    [ "$SECONDS" -lt "$until" ] || return 1
    sleep "$LOOK_EVERY_S"
  done
}

must_be_whole() { whole || stop "the cluster is not healthy, so nothing is restarted: $(trouble)"; }

# With a wrong PLACE, the script would restart a different node from the one that gave up leadership.
must_be_at_its_place() {
  local node=$1 told found
  told=$(node_says "$node" .pid)
  [ -n "$told" ] || stop "the cluster has no node $node"
  found=$(control "$node" show --property MainPID --value) || stop "node $node: cannot run systemctl for ${places[$node]}"
  [ "$told" = "$found" ] || stop "node $node is process $told, but ${places[$node]} runs process $found; check NODE=PLACE"
}

control() {
  local place=${places[$1]}
  shift
  case $place in
    ssh:*) ssh -o BatchMode=yes "${place#ssh:}" "${SYSTEMCTL[@]}" "$@" "$UNIT" ;;
    unit:*) "${SYSTEMCTL[@]}" "$@" "${place#unit:}" ;;
  esac
}

say() { echo "rolling-restart: $*"; }

stop() {
  echo "rolling-restart: stopped: $*" >&2
  exit 1
}

main "$@"
