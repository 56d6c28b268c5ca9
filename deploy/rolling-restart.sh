#!/usr/bin/env bash
# Restarts the nodes of a cluster one at a time, and waits until the cluster is healthy before each restart.
#
#   deploy/rolling-restart.sh [-n] NODE=PLACE...
#   deploy/rolling-restart.sh [-n] pods:NAMESPACE/RELEASE
#
#   NODE    a node's number
#   PLACE   ssh:HOST for the unit clavigerd on that host (set UNIT for another name), or unit:UNIT for a unit on this host
#   -n      check whether the restart could begin, and restart nothing
#
#   deploy/rolling-restart.sh 1=ssh:claviger-1.example.org 2=ssh:claviger-2.example.org 3=ssh:claviger-3.example.org
#
# NODE=PLACE needs `claviger` with the certificate of an operator and all nodes in CLAVIGER_ADDR (or in its configuration file), jq, and
# permission to restart the units (if you are not root, set SYSTEMCTL="sudo -n systemctl").
#
# pods:NAMESPACE/RELEASE evicts the pods of a Helm release whose settings or image are out of date, the leader's pod last. It needs jq and
# kubectl, and uses the current context (for another, set KUBECTL="kubectl --context NAME"). In that namespace, you need permission to list
# StatefulSets, to list and patch Services, and to get, list, patch, delete and evict pods, read their logs and run commands in them.
# If the cluster spans several releases, run the script for one at a time, and for the leader's release last.
#
# A restarted node is sealed. The script waits until the node has caught up, because a ceremony skips a lagging node. Then it gives
# the node time to open automatically. If the node stays sealed, the script asks for custodians, so have enough of them ready.
# These variables set the longest waits, in seconds:
#
#   WAIT_HSM_S     for the node's HSM or unwrap program (90)
#   WAIT_PEERS_S   for its peers, which open it if `[unseal] by_peers` is set (5)
#   WAIT_OPEN_S    for the custodians (3600, the lifetime of a ceremony)
#   WAIT_BUDGET_S  for the PodDisruptionBudget to allow an eviction (60)
#   WAIT_SERVICE_S for kube-proxy and load balancers to drop a pod of 0.5.0 or older, before it stops (10)
#
# The script stops at the first problem and does not touch the remaining nodes. Fix the problem, then run it again with those nodes,
# or with the same release.
# shellcheck disable=SC2016 # The variables in single quotes are jq's.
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
WAIT_BUDGET_S=${WAIT_BUDGET_S:-60}
WAIT_SERVICE_S=${WAIT_SERVICE_S:-10}
LOOK_EVERY_S=${LOOK_EVERY_S:-2}
read -ra SYSTEMCTL <<<"${SYSTEMCTL:-systemctl}"
read -ra KUBECTL <<<"${KUBECTL:-kubectl}"
# Kubernetes 1.28 and newer set this label to "0" on every pod of the chart, and no selector of the chart uses it.
INDEX_LABEL=apps.kubernetes.io/pod-index

order=()
declare -A places
# The last status as JSON, and the error message if reading it failed.
status=
silence=
# Only for pods: the release, and its pods and Services as `read_release` last saw them.
namespace=
release=
objects=
# The file with kubectl's last error, and whether a Service may have INDEX_LABEL in its selector.
errors=
narrowed=

main() {
  local only_look=
  if [ "${1:-}" = -n ]; then
    only_look=yes
    shift
  fi
  [ $# -gt 0 ] || stop "name the nodes to restart: $0 [-n] NODE=ssh:HOST... or NODE=unit:UNIT... or pods:NAMESPACE/RELEASE"
  command -v jq >/dev/null || stop "jq is missing: install it"
  if [[ $1 == pods:* ]]; then
    restart_release "$only_look" "$@"
    return
  fi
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
  local node=$1 pid hsm_before
  must_be_whole
  # Read this now: after the restart, the node reports no HSM until its unwrap program has finished once.
  hsm_before=$(hsm_state "$node")
  hand_over "$node"
  pid=$(node_says "$node" .pid)
  say "node $node restarts"
  control "$node" restart || stop "node $node: systemctl could not restart it; read the log of its unit with \`journalctl -u\`"
  await "$WAIT_CAUGHT_UP_S" answers_with_new_pid "$node" "$pid" ||
    stop "node $node does not answer after its restart; read its log, and run \`claviger operator status\`"
  await_recovery "$node" "$hsm_before"
}

# Waits until a restarted node has caught up and is open, and the cluster is healthy.
await_recovery() {
  local node=$1 hsm_before=$2 target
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
  if [ -n "$release" ]; then
    say "    ${KUBECTL[*]} -n $namespace port-forward $(pod_says "$node" .name) 7001 &"
    say "    claviger custodian offer SHARE_FILE --private-file FILE --addr 127.0.0.1:7001"
  else
    say "    claviger custodian offer SHARE_FILE --private-file FILE"
  fi
}

# Pods. Each step follows from what Kubernetes and the nodes report, so a new run continues an interrupted one.

restart_release() {
  local only_look=$1 node restarted=()
  local -A hsm_states
  shift
  [[ $# = 1 && $1 =~ ^pods:([a-z0-9][a-z0-9-]*)/([a-z0-9][a-z0-9.-]*)$ ]] ||
    stop "$*: expected only pods:NAMESPACE/RELEASE, such as pods:claviger/claviger"
  namespace=${BASH_REMATCH[1]} release=${BASH_REMATCH[2]}
  command -v "${KUBECTL[0]}" >/dev/null || stop "${KUBECTL[0]} is missing: install it, or set KUBECTL"
  errors=$(mktemp)
  trap 'restore_service; rm -f "$errors"' EXIT

  read_release || stop "cannot read the release: $(<"$errors")"
  [ "$(release_says '.pods | length')" != 0 ] ||
    stop "the namespace $namespace has no nodes of a release $release; \`helm list -A\` shows the releases"
  if [ -n "$only_look" ]; then
    must_look_at_pods
    report_outdated_pods
    return
  fi
  # An earlier run may have been killed.
  narrowed=$(release_says '.services[] | select(.narrowed) | .name')
  restore_service

  must_look_at_pods
  while node=$(next_pod) && [ -n "$node" ]; do
    if [ "$(pod_says "$node" .outdated)" = false ]; then
      await_pod "$node" "${hsm_states[$node]:-}"
    else
      [[ " ${restarted[*]} " != *" $node "* ]] || stop "the release has changed since node $node was restarted; run the script again"
      hsm_states[$node]=$(hsm_state "$node")
      if stop_pod "$node"; then
        restarted+=("$node")
        # Another pod that does not run would keep the cluster from becoming healthy, so it is replaced first.
        [ "$(release_says "any(.pods[]; .outdated and .down and .node != $node)")" = true ] || await_pod "$node" "${hsm_states[$node]}"
      fi
    fi
    must_look_at_pods
  done

  if [ ${#restarted[@]} = 0 ]; then
    say "done: no pod is out of date, so nothing was restarted"
  else
    say "done: the cluster is whole, and nodes ${restarted[*]} were restarted"
  fi
}

report_outdated_pods() {
  local nodes node
  nodes=$(pods_in_order 'map(select(.outdated) | .node | tostring) | join(" ")')
  if [ -z "$nodes" ]; then
    say "no pod is out of date"
    return
  fi
  node=${nodes%% *}
  [ -z "$(obstacle "$node")" ] || stop "the cluster is not healthy, so nothing is restarted: $(obstacle "$node")"
  say "nodes $nodes are out of date, and can be restarted"
}

# Applies a filter to the pods that need a restart or a wait. Those that cannot answer come first, because the others must not stop before them.
pods_in_order() {
  release_says '.leader as $leader | [.pods[] | select(.outdated or (.ready or .witness | not))]
    | sort_by(if .outdated and .down then 0 elif .outdated | not then 1 elif .ailing then 2 elif .node != $leader then 3 else 4 end, .node)
    | '"$1"
}

next_pod() { pods_in_order '.[0].node // empty'; }

# Prints why the node's pod must not stop now. If the node cannot answer anyway, only the other members must be healthy.
obstacle() {
  local node=$1 status=$status
  [ "$(pod_says "$node" .down)" = false ] || return 0
  if [ "$(pod_says "$node" .ailing)" = true ]; then
    status=$(ask "del(.cluster.nodes[]?, .endpoints[]? | select(.node == $node)) | del(.endpoints[]?.cannot_reach[]? | select(. == $node))")
  fi
  trouble
}

has_no_obstacle() { [ -z "$(obstacle "$1")" ] || { look && [ -z "$(obstacle "$1")" ]; }; }

# Fails if the pod's turn has passed meanwhile, for example because its node has become the leader.
# The node's own certificate may not transfer leadership. A stopping leader does that by itself.
stop_pod() {
  local node=$1 pod
  pod=$(pod_says "$node" .name)
  await "$WAIT_LEAD_S" has_no_obstacle "$node" || stop "the cluster is not healthy, so $pod is not restarted: $(obstacle "$node")"
  [ "$(next_pod)" = "$node" ] || return 1

  # Kubernetes may refuse to evict a pod that is not ready, even if the pod does not run, or if the budget requires no pod at all.
  if [ "$(pod_says "$node" .down)" = true ] || [ "$(release_says '.pods | length == 1 and (.[0].ready | not)')" = true ]; then
    say "node $node restarts: deleting $pod, which is out of date and not ready"
    kube delete pod "$pod" --wait=false >/dev/null || stop "cannot delete $pod: $(<"$errors")"
    return 0
  fi

  await "$WAIT_BUDGET_S" may_evict "$pod" ||
    stop "the PodDisruptionBudget does not allow the eviction of $pod; \`kubectl -n $namespace get pdb,pods\` shows why"
  leave_service "$node"
  if ! look || [ -n "$(obstacle "$node")" ] || [ "$(next_pod)" != "$node" ]; then
    restore_service
    return 1
  fi
  say "node $node restarts: evicting $pod"
  evict "$pod" || stop "cannot evict $pod: $(<"$errors")"
}

may_evict() {
  evict "$1" '?dryRun=All' && return
  grep -q 'disruption budget' "$errors" || stop "cannot evict $1: $(<"$errors")"
  return 1
}

evict() {
  jq -n --arg pod "$1" '{apiVersion: "policy/v1", kind: "Eviction", metadata: {name: $pod}}' |
    kube create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction${2:-}" -f - >/dev/null
}

# Up to 0.5.0, a node closes its ports at SIGTERM, while the Service still sends it callers. So the Service must drop the pod first.
# Without one of the chart's labels, the pod would also lose its StatefulSet, its DNS name, its budget and its way through the
# NetworkPolicy. So the Service selects INDEX_LABEL for a while, and the pod loses only that label. If the script is killed, new pods still
# join the Service.
leave_service() {
  local node=$1 pod service
  [[ $(node_says "$node" .version) =~ ^0\.[0-5]\. ]] || return 0
  [ "$(pod_says "$node" '.ailing or .witness')" = false ] || return 0
  [ "$(release_says "any(.pods[]; .ready and .node != $node)")" = true ] || return 0
  pod=$(pod_says "$node" .name)
  if [ "$(release_says 'all(.pods[]; .indexed)')" = false ]; then
    say "calls may fail while $pod stops: the script can take it out of the Service only if all pods have the label $INDEX_LABEL"
    return
  fi

  narrowed=yes
  for service in $(release_says '.services[].name'); do
    select_index "$service" '"0"' || stop "cannot change the Service $service: $(<"$errors")"
  done
  kube label pod "$pod" "$INDEX_LABEL-" >/dev/null || stop "cannot take $pod out of the Service: $(<"$errors")"
  say "node $node does not drain when it stops, so $pod was taken out of the Service; waiting $WAIT_SERVICE_S s"
  sleep "$WAIT_SERVICE_S"
}

restore_service() {
  [ -n "$narrowed" ] || return 0
  narrowed=
  undo_leave_service || stop "a pod may still be out of the Service; run the script again: $(<"$errors")"
}

undo_leave_service() {
  local name
  read_release || return
  for name in $(release_says '.pods[] | select(.present and (.indexed | not)) | .name'); do
    kube label pod "$name" "$INDEX_LABEL=0" >/dev/null || return
  done
  for name in $(release_says '.services[] | select(.narrowed) | .name'); do
    select_index "$name" null || return
  done
}

select_index() { kube patch service "$1" --type merge --patch "{\"spec\": {\"selector\": {\"$INDEX_LABEL\": $2}}}" >/dev/null; }

await_pod() {
  local node=$1 hsm_before=$2 pod
  pod=$(pod_says "$node" .name)
  say "waiting for $pod"
  await "$WAIT_CAUGHT_UP_S" pod_answers "$node" ||
    stop "node $node has not returned: $(pod_says "$node" '.why // empty' | grep . || trouble); see \`kubectl -n $namespace describe pod $pod\`"
  restore_service
  await_recovery "$node" "$hsm_before"
  [ "$(pod_says "$node" .ready)" = true ] || await "$WAIT_CAUGHT_UP_S" pod_is_ready "$node" ||
    stop "$pod is not ready; see \`kubectl -n $namespace describe pod $pod\`"
}

# The pid cannot tell the new process from the old one here. But an evicted pod counts as down until its successor runs.
pod_answers() {
  read_release || return
  must_not_fail
  [ "$(pod_says "$1" .down)" = false ] && ask_pods &&
    [ "$(ask ".cluster.leader > 0 and any(.cluster.nodes[]?; .node == $1 and .reachable) and any(.endpoints[]; .seal.node == $1)")" = true ]
}

pod_is_ready() { look && [ "$(pod_says "$1" '.ready or .witness')" = true ]; }

# Stops the script if a pod that is up to date cannot start. Waiting would not help, and the other pods would fail in the same way.
must_not_fail() {
  local pod container cause
  [[ $objects == *'"failure": "'* ]] || return 0
  read -r pod container cause < <(release_says 'first(.pods[] | select(.failure and (.outdated | not))) | "\(.name) \(.failure)"') || return 0
  kube logs "$pod" -c "$container" --tail 5 >&2 || true
  stop "$pod cannot start: $cause. Fix the cause; if you change the values, run \`helm upgrade\`. Then run the script again"
}

must_look_at_pods() {
  await "$WAIT_LEAD_S" is_observed || stop "Kubernetes has not processed the release's StatefulSets after $WAIT_LEAD_S s. $(<"$errors")"
  ask_pods || true
}

# Until then, a StatefulSet's `updateRevision` is from before the last `helm upgrade`.
is_observed() { read_release && [ "$(release_says 'all(.pods[]; .observed)')" = true ]; }

# Lists one pod for each StatefulSet, even if the pod is missing, and the Services for programs.
read_release() {
  local list
  list=$(kube get statefulsets,pods,services -l "app.kubernetes.io/name=claviger,app.kubernetes.io/instance=$release" -o json) || return
  objects=$(jq --arg index "$INDEX_LABEL" '
    def failure: .name as $container
      | (.state.waiting | select(.reason // "" | test("BackOff$|^ErrImageNeverPull$|^InvalidImageName$|ContainerConfigError$"))
          | "\($container) \(.reason): \(.message // "")"),
        (select(.restartCount > 0) | .state.terminated | select(. and .exitCode != 0)
          | "\($container) its container \($container) exits \(.exitCode) (\(.reason))");
    .items as $items | {
      services: [$items[] | select(.kind == "Service") | .metadata.name as $name | .spec
        | select(.selector["app.kubernetes.io/component"] == "node" and (.publishNotReadyAddresses or .selector["claviger/node"] | not))
        | {name: $name, narrowed: (.selector | has($index))}],
      pods: [$items[] | select(.kind == "StatefulSet" and .spec.replicas > 0 and .spec.selector.matchLabels["claviger/node"])
        | "\(.metadata.name)-0" as $name
        | [$items[] | select(.kind == "Pod" and .metadata.name == $name and .metadata.deletionTimestamp == null)][0] as $pod
        | [$pod.status | .initContainerStatuses[]?, .containerStatuses[]?] as $containers
        | { name: $name,
            node: (.spec.selector.matchLabels["claviger/node"] | tonumber),
            observed: (.status.observedGeneration == .metadata.generation),
            present: ($pod != null),
            outdated: ($pod != null and $pod.metadata.labels["controller-revision-hash"] != .status.updateRevision),
            indexed: ($pod.metadata.labels[$index] == "0"),
            ready: any($pod.status.conditions[]?; .type == "Ready" and .status == "True"),
            down: (any($containers[]; .name == "clavigerd" and .state.running) | not),
            failure: [$containers[] | failure][0],
            why: [($pod.status.conditions[]? | select(.type == "PodScheduled") | .message), $containers[].state.waiting.reason | values][0] }]
    }' <<<"$list")
}

# Asks each running node with its own certificate, and merges the answers into one status. One node reports on all members, also on those
# in other releases. But it knows only its own links, and its peers may still have the old address of a restarted pod.
ask_pods() {
  local node pod answer answers=
  while read -r node pod; do
    answer=$(kube exec "$pod" -c clavigerd -- claviger operator status --output json </dev/null) || true
    [[ $answer == '{'*'"endpoints"'*'}' ]] ||
      answer=$(jq -Rs '{endpoints: [{error: (split("\n")[0] // "no answer" | (fromjson? | .error.message?) // .)}]}' <"$errors")
    answers+="[{\"endpoint\": \"$pod\", \"node\": $node}, $answer]"
  done < <(release_says '.pods[] | select(.down | not) | "\(.node) \(.name)"')

  # A retired node may keep its pod for a while. It needs no restart, and its view of the cluster is old.
  status=$(jq -s 'map(.[0] as $pod | .[1] | .endpoints[] += $pod)
    | (map(.cluster | values) | max_by([.revision, .term, (.nodes | map(select(.reachable)) | length)])) as $cluster
    | [$cluster.nodes[]? | select(.wanted == "retired") | .node] as $retired
    | {cluster: $cluster, retired: $retired, endpoints: [.[].endpoints[] | select([.node] - $retired != [])]}' <<<"$answers")
  objects=$(release_says --argjson status "$status" '.leader = $status.cluster.leader | .pods |= map(select([.node] - $status.retired != []) | .node as $node
    | [$status.endpoints[] | select(.node == $node) | .seal][0] as $seal
    | .witness = ($seal.witness == true) | .ailing = (.ready or .witness or $seal.serving | not))')
  silence=$(ask 'select(.cluster == null) | first(.endpoints[] | select(.error) | "\(.endpoint): \(.error)")')
  [ -z "$silence" ]
}

look_at_pods() {
  if ! read_release; then
    silence="kubectl failed: $(<"$errors")" status=null
    return 1
  fi
  must_not_fail
  ask_pods
}

release_says() { jq -r "$@" <<<"$objects"; }

pod_says() { release_says "first(.pods[] | select(.node == $1)) | $2"; }

kube() { "${KUBECTL[@]}" -n "$namespace" "$@" 2>"$errors"; }

# Queries on the status. If a read returns no status, the waiting caller retries.

look() {
  local code=0
  if [ -n "$release" ]; then
    look_at_pods
    return
  fi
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
