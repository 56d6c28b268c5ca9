#!/usr/bin/env bash
# Tests the decisions of rolling-restart.sh with a simulated claviger, systemctl and kubectl. Part of `make deploy-check`.
# tests/e2e/tests/e2e/rolling_restart.rs runs the script against real nodes, and tests/kubernetes against real pods.
set -euo pipefail

script=$(realpath "$(dirname "$0")/../../deploy")/rolling-restart.sh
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
# The release `prod` has the full name `keys`. It is a JSON file too: a node with a `revision` has a pod, which is up to date at "new".
cat >"$stage/kubectl" <<'PLAY'
#!/usr/bin/env bash
release=$(<release)
change() { jq "$1" <<<"$release" >release; }
note() { echo "$*" >>done; }
[[ $* =~ keys-([0-9])-0 ]] && node=${BASH_REMATCH[1]}
pod=".nodes[$node - 1]"
replace="$pod += {revision: \"new\", version: \"0.6.0\", waiting: null, state: \"open\", unlabelled: false} + .successor"
case "$*" in
  "-n vault get statefulsets,pods,services -l app.kubernetes.io/name=claviger,app.kubernetes.io/instance=prod -o json")
    jq '"apps.kubernetes.io/pod-index" as $index | .unobserved as $unobserved | {items: [
      {kind: "Service", metadata: {name: "keys-nodes"}, spec: {publishNotReadyAddresses: true, selector: {"app.kubernetes.io/component": "node"}}},
      {kind: "Service", metadata: {name: "keys"}, spec: {selector: ({"app.kubernetes.io/component": "node"} + .selector)}},
      (.nodes[] | select(.revision)
        | {kind: "StatefulSet", metadata: {name: "keys-\(.node)", generation: 2}, spec: {replicas: 1, selector: {matchLabels: {"claviger/node": .node}}},
           status: (if $unobserved then {observedGeneration: 1, updateRevision: "old"} else {observedGeneration: 2, updateRevision: "new"} end)},
          {kind: "Pod", metadata: {name: "keys-\(.node)-0", labels: {"controller-revision-hash": .revision, ($index): (if .unlabelled then null else "0" end)}},
           status: {conditions: [{type: "Ready", status: (if (.state == "open" or .witness) and .waiting == null then "True" else "False" end)}],
             containerStatuses: [{name: "clavigerd", state: (if .waiting then {waiting} else {running: {}} end)}]}})]}' <<<"$release"
    [[ $release != *unobserved* ]] || change 'del(.unobserved)' ;;
  *" get "*) echo '{"items": []}' ;;
  *" exec "*" -c clavigerd -- claviger operator status --output json")
    jq "{endpoints: [$pod | {cannot_reach, seal: {node, witness, serving: (.state == \"open\"), threshold: 2, shares: 3}}],
      cluster: {leader, nodes: [.nodes[] | .reachable = (.waiting == null)]}}" <<<"$release" ;;
  *"/eviction?dryRun=All -f -")
    cat >/dev/null
    refusal=$(jq -r '.refusal // empty' release)
    [ -z "$refusal" ] || { echo "$refusal" >&2; exit 1; } ;;
  *"/eviction -f -") cat >/dev/null; note "evicted $node"; change "$replace" ;;
  *" delete pod "*) note "deleted $node"; change "$replace" ;;
  *" label pod "*-) note "out $node"; change "$pod.unlabelled = true | .leader = (.next_leader // .leader)" ;;
  *" label pod "*=0) note "in $node"; change "$pod.unlabelled = false" ;;
  *" patch service keys "*null*) note widened; change 'del(.selector)' ;;
  *" patch service keys "*) note narrowed; change ".selector = ${*: -1}.spec.selector" ;;
  *" logs "*) echo "unknown setting" ;;
  *) echo "unexpected command: $*" >&2; exit 1 ;;
esac
PLAY
chmod +x "$stage/claviger" "$stage/systemctl" "$stage/kubectl"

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
  said=$(cd "$stage" && PATH=$stage:$PATH LOOK_EVERY_S=0.01 WAIT_OPEN_S=${WAIT:-120} WAIT_CAUGHT_UP_S=120 \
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

# Creates three pods that are out of date, led by node 2. The argument is a jq filter that changes them.
begin_pods() {
  : >"$stage/done"
  jq -n '{leader: 2, nodes: [1, 2, 3 | {node: ., revision: "old", version: "0.6.0", state: "open", applied_index: 9}]} | '"${1:-.}" >"$stage/release"
}

# The dot marks the end of the actions.
play_pods() { echo "$(WAIT=0 WAIT_LEAD_S=${WAIT_LEAD_S:-0} WAIT_BUDGET_S=0 WAIT_SERVICE_S=0 play "$@" pods:vault/prod)."; }

check_pods() {
  mkdir "$stage/pods"
  cp "$stage/kubectl" "$stage/pods"
  stage=$stage/pods

  begin_pods '.unobserved = true'
  is "pods are evicted once Kubernetes has seen the upgrade, the leader's last" \
    "nodes 1 3 2 were restarted / evicted 1,evicted 3,evicted 2." "$(WAIT_LEAD_S=120 play_pods)"
  is "a second run restarts nothing" "no pod is out of date, so nothing was restarted / evicted 1,evicted 3,evicted 2." "$(play_pods)"

  begin_pods '.nodes[0].revision = "new"'
  is "-n names the pods that are out of date" "nodes 3 2 are out of date, and can be restarted / ." "$(play_pods -n)"

  begin_pods '.nodes[0, 1].version = "0.5.0" | .nodes[2].revision = "new" | .next_leader = 1'
  is "a pod of 0.5.0 leaves the Service first, and returns if it has become the leader" \
    "/ narrowed,out 1,in 1,widened,narrowed,out 2,evicted 2,widened,narrowed,out 1,evicted 1,widened." "$(play_pods)"

  begin_pods '.nodes[].revision = "new" | .nodes[0].unlabelled = true | .selector = {"apps.kubernetes.io/pod-index": "0"}'
  is "the Service is restored after a killed run" "nothing was restarted / in 1,widened." "$(play_pods)"

  begin_pods '.refusal = "Cannot evict pod as it would violate the disruption budget." | .nodes[].version = "0.5.0"'
  is "the budget stops it" "does not allow the eviction of keys-1-0; \`kubectl -n vault get pdb,pods\` shows why / ." "$(play_pods)"

  begin_pods '.refusal = "Forbidden"'
  is "another refusal of the eviction is shown" "cannot evict keys-1-0: Forbidden / ." "$(play_pods)"

  begin_pods '.nodes[2].cannot_reach = [1]'
  is "a broken link of any pod stops it" "keys-1-0 is not restarted: node 3 cannot reach node 1 / ." "$(play_pods)"

  begin_pods '.nodes += [{node: 4, state: "sealed"}]'
  is "a sealed node in another release stops it" "keys-1-0 is not restarted: node 4 is sealed / ." "$(play_pods)"

  begin_pods '.nodes[0, 1].revision = null | .nodes[2] += {witness: true, state: "sealed"} | .successor = {state: "sealed"}'
  is "a release with only a witness needs no custodians" "nodes 3 were restarted / evicted 3." "$(play_pods)"

  begin_pods '.nodes[0, 1].revision = null | .nodes[2].state = "sealed"'
  is "a release's only pod is deleted if it is not ready" "nodes 3 were restarted / deleted 3." "$(play_pods)"

  begin_pods '.nodes[0] += {wanted: "retired", state: "sealed"}'
  is "the pod of a retired node is left alone" "nodes 3 2 are out of date, and can be restarted / ." "$(play_pods -n)"

  begin_pods '.successor = {state: "sealed"}'
  is "if a pod stays sealed, the others are not evicted" "node 1 is sealed / evicted 1." "$(play_pods)"
  is "the next run waits for that pod" "node 1 was restarted, but the cluster is not healthy: node 1 is sealed / evicted 1." "$(play_pods)"
  is "custodians learn how to reach it" "kubectl -n vault port-forward keys-1-0 7001" "$(<"$stage/output")"

  begin_pods '.nodes[1].state = "sealed"'
  is "a sealed pod that is out of date goes first" "nodes 2 1 3 are out of date, and can be restarted / ." "$(play_pods -n)"

  begin_pods '.successor.waiting = {reason: "ImagePullBackOff", message: "no such tag"}'
  is "a pod that cannot start stops it" "keys-1-0 cannot start: ImagePullBackOff: no such tag" "$(play_pods)"

  begin_pods '.nodes[0].revision = "new" | .nodes[1, 2].waiting.reason = "CrashLoopBackOff"'
  is "pods that do not run are replaced after the values were fixed" "nodes 2 3 were restarted / deleted 2,deleted 3." "$(play_pods)"

  begin_pods '.nodes[1, 2].revision = "new" | .successor.revision = "old"'
  is "no pod is restarted twice" "the release has changed since node 1 was restarted; run the script again / evicted 1." "$(play_pods)"

  is "an unknown release is refused" "the namespace vault has no nodes of a release other" "$(play pods:vault/other)"
  is "a release without a namespace is refused" "pods:prod: expected only pods:NAMESPACE/RELEASE" "$(play pods:prod)"
  return $failed
}

# In the background, to save time.
check_pods &
pod_cases=$!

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
is "a node that its peers open needs no custodians" "$unattended" "$(WAIT_PEERS_S=120 count_requests)"

for state in needs_custodians no_slot wrong_key no_hsm; do
  begin . ".cluster.nodes[0] += {auto_unseal: \"ready\", steps: [{auto_unseal: \"$state\"}]}"
  is "$state ends the wait for the HSM" "asked 1, timed out 0" "$(WAIT=0 count_requests)"
done

begin . '.cluster.nodes[0].auto_unseal = "ready"'
is "an HSM that never answers needs custodians" "asked 1, timed out 1" "$(WAIT=0 WAIT_HSM_S=1 count_requests)"

wait "$pod_cases" || failed=1
exit $failed
