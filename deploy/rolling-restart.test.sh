#!/usr/bin/env bash
# Tests the decisions of rolling-restart.sh with a simulated claviger and systemctl. Part of `make deploy-check`.
# tests/e2e/tests/e2e/rolling_restart.rs runs the script against real nodes.
set -euo pipefail

script=$(realpath "$(dirname "$0")")/rolling-restart.sh
stage=$(mktemp -d "${TMPDIR:-/tmp}/claviger-rolling-XXXXXX")
trap 'rm -rf "$stage"' EXIT
failed=0

# The cluster is a JSON file, and each status call advances it by one step. A lagging node catches up. A sealed node then applies the next
# change from its list `steps`, or opens if the file `custodians` exists.
cat >"$stage/claviger" <<'PLAY'
#!/usr/bin/env bash
cluster=$(<cluster)
case "$*" in
  "operator transfer-leader")
    echo "handed over" >>done
    jq '.cluster.leader = .cluster.leader % 3 + 1' <<<"$cluster" >cluster ;;
  "operator status --output json")
    jq -c . <<<"$cluster"
    there=$([ -e custodians ] && echo true || echo false)
    jq --argjson there "$there" '.cluster.nodes[] |= (if .applied_index < 9 then .applied_index += 3 | .reachable = true
      elif .state == "sealed" and .steps[0] then . + .steps[0] | del(.steps[0])
      elif .state == "sealed" and $there then .state = "open" else . end)' <<<"$cluster" >cluster
    [ -z "$(jq '.cluster.nodes[] | select(.state == "sealed")' <<<"$cluster")" ] || exit 2 ;;
  *) echo "unexpected command: $*" >&2; exit 1 ;;
esac
PLAY
cat >"$stage/systemctl" <<'PLAY'
#!/usr/bin/env bash
node=${*: -1} node=${node#node-}
case $1 in
  show) jq ".cluster.nodes[$node - 1].pid" cluster ;;
  restart)
    [ ! -e broken ] || exit 1
    echo "restarted $node" >>done
    cluster=$(<cluster)
    jq ".cluster.nodes[$node - 1] += {pid: (1000 + $node), state: \"sealed\", applied_index: 0, reachable: false, auto_unseal: \"\"}
      | .endpoints[].seal.hsm = \"\"" \
      <<<"$cluster" >cluster ;;
esac
PLAY
chmod +x "$stage/claviger" "$stage/systemctl"

# Creates a healthy cluster of three nodes, led by node 2. The second argument is a jq filter that changes it.
begin() {
  rm -f "$stage"/{custodians,broken,done}
  touch "$stage/done"
  jq -n "${1:-.}"' | {endpoints: [{endpoint: "a:1", seal: {slot_kind: "custodians", threshold: 2, shares: 3}}],
    cluster: {leader: 2, nodes: [1, 2, 3 | {node: ., wanted: "voter", pid: (100 + .), state: "open", applied_index: 9, reachable: true}]}}
    | '"${2:-.}" >"$stage/cluster"
}

# Runs the script. Prints its last line and its actions, and keeps all output in the file `output`.
play() {
  local said
  said=$(cd "$stage" && PATH=$stage:$PATH LOOK_EVERY_S=0.01 WAIT_OPEN_S=${WAIT:-20} WAIT_CAUGHT_UP_S=20 \
    WAIT_PEERS_S=${WAIT_PEERS_S:-0} "$script" "$@" 2>&1 | tee output | tail -n 1) || true
  echo "$said / $(paste -sd, "$stage/done")"
}

# NAME WANTED GOT
is() {
  if [[ $3 == *"$2"* ]]; then
    echo "rolling-restart: $1: good"
  else
    echo "rolling-restart: $1: wanted \"$2\", got \"$3\"" >&2
    failed=1
  fi
}

all=("1=unit:node-1" "2=unit:node-2" "3=unit:node-3")

begin
touch "$stage/custodians"
is "all are restarted, one after the other, the leader after it handed over" \
  "done: the cluster is whole, and nodes 1 2 3 were restarted / restarted 1,handed over,restarted 2,handed over,restarted 3" \
  "$(play "${all[@]}")"

begin
is "-n restarts nothing" "nodes 1 2 3 can be restarted / " "$(play -n "${all[@]}")"

begin
is "if the first node stays sealed, the others are not restarted" \
  "node 1 was restarted, but the cluster is not healthy: node 1 is sealed / restarted 1" "$(WAIT=1 play "${all[@]}")"

begin . '.cluster.nodes[2].state = "sealed"'
is "a sealed node stops it" "nothing is restarted: node 3 is sealed / " "$(WAIT=1 play 1=unit:node-1)"

begin . '.cluster.nodes[2].reachable = false'
is "an unreachable node stops it" "nothing is restarted: node 3 is unreachable / " "$(WAIT=1 play 1=unit:node-1)"

begin . '.cluster.nodes += [{node: 4, wanted: "retired", state: "sealed", applied_index: 9, reachable: false}]'
is "a removed node is ignored" "nodes 1 2 3 can be restarted / " "$(play -n "${all[@]}")"

begin . '.cluster.nodes[2] += {serving: false, not_serving_reason: "behind"}'
is "an open node that cannot answer stops it" "nothing is restarted: node 3 cannot answer (behind) / " "$(WAIT=1 play 1=unit:node-1)"

begin . '.endpoints[0] += {cannot_reach: [3], seal: {node: 2}}'
is "a broken link stops it" "nothing is restarted: node 2 cannot reach node 3 / " "$(WAIT=1 play 1=unit:node-1)"

begin . '.endpoints += [{endpoint: "b:1", error: "timed out while connecting", no_member: true}]'
is "the address of a retired node is ignored" "nodes 1 2 3 can be restarted / " "$(play -n "${all[@]}")"

begin . '.cluster.leader = 0'
is "a missing leader stops it" "nothing is restarted: there is no leader / " "$(WAIT=1 play 1=unit:node-1)"

begin . '.endpoints += [{endpoint: "b:1", error: "the audit log cannot be written"}]'
is "an error from a node stops it" "b:1: the audit log cannot be written / " "$(WAIT=1 play 1=unit:node-1)"

begin
is "another node's unit is refused" "node 1 is process 101, but unit:node-2 runs process 102" "$(play 1=unit:node-2)"

begin
is "an unknown node is refused" "the cluster has no node 4 / " "$(play 4=unit:node-4)"

begin
is "a malformed place is refused" "1=node-1: expected NODE=ssh:HOST or NODE=unit:UNIT" "$(play 1=node-1)"

begin
touch "$stage/broken"
is "a unit that does not start stops it" "node 1: systemctl could not restart it" "$(play "${all[@]}")"

# Restarts node 1, and counts the requests for custodians and the waits for an HSM that timed out.
count_requests() {
  local result
  result=$(play 1=unit:node-1)
  echo "asked $(grep -c Custodians "$stage/output"), timed out $(grep -c 'still sealed' "$stage/output"), $result"
}
unattended="asked 0, timed out 0, rolling-restart: done"
slow='{}, {}, {}, {}, {state: "open"}'

begin . ".cluster.nodes[0] += {auto_unseal: \"ready\", steps: [$slow]}"
is "a slow unwrap program needs no custodians" "$unattended" "$(count_requests)"

begin . ".cluster.nodes[0] += {auto_unseal: \"ready\", steps: [{auto_unseal: \"hsm_away\"}, $slow]}"
is "an unwrap program that fails once needs no custodians" "$unattended" "$(count_requests)"

begin . ".endpoints[0].seal += {node: 1, hsm: \"ready\"} | .cluster.nodes[0].steps = [$slow]"
is "a node that reports only the field hsm needs no custodians" "$unattended" "$(count_requests)"

begin . ".cluster.nodes[0].steps = [$slow]"
is "a node that its peers open needs no custodians" "$unattended" "$(WAIT_PEERS_S=20 count_requests)"

for state in needs_custodians no_slot wrong_key no_hsm; do
  begin . ".cluster.nodes[0] += {auto_unseal: \"ready\", steps: [{auto_unseal: \"$state\"}]}"
  is "$state ends the wait for the HSM" "asked 1, timed out 0" "$(WAIT=0 count_requests)"
done

begin . '.cluster.nodes[0].auto_unseal = "ready"'
is "an HSM that never answers needs custodians" "asked 1, timed out 1" "$(WAIT=0 WAIT_HSM_S=1 count_requests)"

exit $failed
