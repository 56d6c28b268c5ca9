# Adds a second region to the page for three hosts, loses the first region, and returns to it. The plan's installers do the work.
. "$TOP/tests/e2e/pages/cluster/folder-hosts.sh"
unset XDG_CONFIG_HOME
net=127.$((RANDOM % 200 + 20)).$((RANDOM % 250))
stub mail <<< 'cat > /dev/null'

# Prints the first TOML block of a page, with this test's addresses.
read_plan() {
  awk '/^```/ { code = ($0 == "```toml" && !seen++); next } code' "$TOP/$1" |
    sed "s/claviger-\(.\).example.org/$net.\1/; s/backup-south.example.org/$net.9/; s/backup\(-north\)\?.example.org/$net.8/"
}

start_host() {
  local root=$HOSTS/$1 join=()
  [ ! -e "$root/run/claviger-join.ticket" ] || join=(--join "$root/run/claviger-join.ticket")

  CLAVIGERD_NODE_DATA_DIR=$root/var/lib/claviger CLAVIGERD_LISTEN_CLIENTS=$1:7001 CLAVIGERD_LISTEN_PEERS=$1:7002 \
    CLAVIGERD_LISTEN_METRICS=$1:7003 clavigerd run --config "$root/etc/claviger/clavigerd.toml" "${join[@]}" > "node$1/log" 2>&1 &
  echo $! > "$root/pid"
  until grep -q 'node is up\|was removed' "node$1/log"; do kill -0 $!; sleep 0.1; done
}
await_exit() { wait "$(cat "hosts/$1/pid")" || true; }
stop_host() { kill "$(cat "hosts/$1/pid")"; await_exit "$1"; }
start_installed_hosts() {
  for host in "$net".{1..6}; do
    if [ -e "hosts/$host/etc/claviger/clavigerd.toml" ] && [ ! -e "hosts/$host/pid" ]; then start_host "$host"; fi
  done
}

hand_out() {
  mkdir -p ~/.config/claviger
  cp acme/operator-olga/* ~/.config/claviger/
  cp -r acme/custodian-* acme/service-shop ~/
}

# The custodian's files are found through their config.toml.
as_custodian() { (cd "custodian-$1" && CLAVIGER_CONFIG=config.toml "${@:2}"); }
as_threshold() {
  local commands=()
  for name in ada ben cleo; do
    as_custodian $name "$@" &
    commands+=($!)
  done
  for command in "${commands[@]}"; do wait "$command"; done
}
await_members() {
  for _ in {1..300}; do
    claviger operator members --output json | jq --exit-status '[.nodes[] | select(.reachable)] | length == 6' && return
    sleep 0.2
  done
  false
}
approve_all() {
  requests=$(claviger approval list --output json | jq -r '.requests[] | select(.wanted > 0) | .request')
  # shellcheck disable=SC2086
  for name in ada ben cleo; do as_custodian $name claviger approval sign $requests --yes; done
}

follow_steps() {
  hand_out
  mapfile -t steps < <(sed -n 's/^     //p' acme/STEPS.txt)
  for step in "${steps[@]}"; do
    case $step in
      *'restart clavigerd')
        read -r _ _ host _ <<< "$step"
        stop_host "$host"
        start_host "$host"
        ;;
      *'operator status'*)
        await_members
        as_threshold claviger custodian offer --stay
        sh -c "$step"
        ;;
      # The test machine's disk may be full.
      *'claviger doctor'*) claviger doctor --skip disks ;;
      *) sh -c "$step" || { approve_all; sh -c "$step"; } ;;
    esac
    start_installed_hosts
  done
}
check_voters() { [ "$(claviger operator members --output json | jq -r '[.nodes[] | select(.votes) | .node] | join(",")')" = "$1" ]; }
use_key() { claviger "$@" --key orders --config service-shop/config-south.toml; }

for host in "$net".{1..6} "$net".{8,9}; do
  add_host "$host"
  mkdir "hosts/$host/run" "node$host"
done
{ echo 'services = ["shop"]'; read_plan deploy/three-hosts/README.md; } > plan.toml
claviger plan plan.toml --out acme
hand_out
for name in ada ben cleo dan eve; do
  as_custodian $name claviger custodian keygen --name spiffe://example.org/claviger/custodian/$name --out .
done
cp custodian-*/*.pub acme/public-files
sh acme/deploy.sh host-1 host-2 host-3
start_installed_hosts
sh acme/init.sh
for name in ada ben cleo dan eve; do mv acme/shares/$name.share custodian-$name; done
as_threshold claviger custodian offer --stay
for name in dan eve; do as_custodian $name claviger custodian rehearse; done
sh acme/configure.sh
sh acme/deploy.sh service-backup
claviger key create orders
claviger role grant spiffe://example.org/claviger/service/shop orders=encrypt,decrypt

{ printf 'services = ["shop"]\nmax_rotation_period = 90\n'; read_plan docs/regions.md; } > plan.toml
run_page deploy/runbooks/second-region.md 'With a plan'
follow_steps
check_voters 1,2,3

for n in 1 2 3; do stop_host "$net.$n"; done
echo letter | use_key encrypt -o letter.clav

run_page deploy/runbooks/region-lost.md '2. Request a mandate'
claviger operator recover --output json > mandate.json
survivor=$(jq -r .mandate.node mandate.json)
as_threshold claviger custodian consent --stay --mandate "$(jq -r .mandate.digest mandate.json)" &
custodians=$!
await_exit "$net.$survivor"
use_key decrypt letter.clav
start_host "$net.$survivor"
wait $custodians
STAY=$(jq -r '.mandate.stay | join(",")' mandate.json) run_page deploy/runbooks/region-lost.md '5. Make the other nodes voters'
check_voters 4,5,6

for n in 1 2 3; do
  start_host "$net.$n"
  await_exit "$net.$n"
  grep 'this node was removed from its cluster' "node$net.$n/log"
done
read_plan deploy/runbooks/region-back.md | tail -n +2 > north.toml
sed -i -e '/^[123] = /d' -e '/^\[regions.north.hosts\]/r north.toml' plan.toml
run_page deploy/runbooks/region-back.md
follow_steps
check_voters 7,8,9

ls "hosts/$net.1"/var/lib/claviger-removed-*/data/removed
[ "$(use_key decrypt letter.clav --addr "$net.1:7001")" = letter ]
