# Tries the HSM or the unwrap program, with the node's user, variables and unit settings. An HSM creates its key.
try_hsm() {
  set --
  while IFS= read -r line; do
    case $line in [A-Z]*=*) set -- "$@" -p "$line" ;; esac
  done < "$here/unit.conf"
  systemd-run --quiet --pipe --wait --collect -p User=claviger -p StateDirectory=claviger -p StateDirectoryMode=0700 \
    -p EnvironmentFile=/etc/claviger/node.env "$@" clavigerd hsm-key --config /etc/claviger/clavigerd.toml < /dev/null 2>&1
}

tls=/etc/claviger/tls
data=/var/lib/claviger

# The old data may hold changes that a takeover has lost, and opens only together with the old key.
set_removed_node_aside() {
  kept=$data-removed-$(date +%Y%m%d-%H%M%S)
  systemctl --quiet disable --now clavigerd
  install -d -m 700 "$kept" "$kept/data"
  { cp -a $data/. "$kept/data" && cp -a /etc/claviger "$kept/etc" && sync -f "$kept"; } ||
    { rm -r "$kept"; fail "cannot copy $data to $kept, so no file was changed. Make room there"; }
  rm -f $tls/peer.key
  find $data -mindepth 1 -delete
  echo "The files of this host's removed node are now in $kept. Keep them until you know that no key is missing."
}

# A node writes this file when it learns that it has left the cluster.
if [ -e $data/removed ]; then
  { [ -e "$here/tls/peer.key" ] && [ -e "$here/join.ticket" ]; } ||
    fail "this host's node has left the cluster, and cannot return, so no file was changed.
Give this host a new number in the plan, run \`claviger plan\`, and follow its steps."
# A node's data is useless without its peer key. After the first installation, only this host has the node's keys.
elif [ -e $tls/peer.key ]; then
  if [ -e "$here/tls/peer.key" ]; then cmp -s "$here/tls/peer.key" $tls/peer.key; else has_same_key "$here/tls/peer.pem" $tls/peer.pem; fi ||
    fail "this host has the key of another node, so no file was changed. Is this the host of node $NODE?
If a takeover or \`claviger operator remove\` has removed that other node, start it once. It then exits for good, and this script keeps its data.
If the plan's directory was lost, run \`claviger plan --take-over\` with a new directory."
elif [ ! -e "$here/tls/peer.key" ]; then
  fail "this host lacks the key of node $NODE. Move /etc/claviger here from the node's old host, or give this host a new number in the plan"
fi
[ -e "$here/tls/server.key" ] || has_same_key "$here/tls/server.pem" $tls/server.pem ||
  fail "this host has another server key, so no file was changed. For a new key, delete host-$NODE/tls/server.pem, and run \`claviger plan\` again"
if grep -q '^witness' "$here/clavigerd.toml" && clavigerd --version | grep -q '^clavigerd 0\.[1-5]\.'; then
  fail "this host's clavigerd is too old to be a witness, so no file was changed. Upgrade the package first"
fi
if grep -q '^keep_bytes\|^keep_days_min' "$here/clavigerd.toml" && clavigerd --version | grep -q '^clavigerd 0\.[1-4]\.'; then
  fail "this host's clavigerd could not start with the plan's [audit] limits, so no file was changed. Upgrade the package first"
fi
for name in peers-ca.pem callers-ca.pem; do check_cas "$here/tls/$name" $tls/$name; done

[ ! -e $data/removed ] || set_removed_node_aside
for name in peers-ca.pem callers-ca.pem; do install_cas "$here/tls/$name" $tls/$name 600 claviger; done
for name in peer.key peer.pem server.key server.pem; do
  [ ! -e "$here/tls/$name" ] || install -C -m 600 -o claviger -g claviger "$here/tls/$name" $tls/
done
install_config clavigerd.toml /etc/claviger/clavigerd.toml 640 claviger
install_config unit.conf /etc/systemd/system/clavigerd.service.d/plan.conf 644 root
[ -e /etc/claviger/node.env ] || install -m 600 /dev/null /etc/claviger/node.env

# The node needs its ticket only once, so both files are under /run.
if [ -e "$here/join.ticket" ]; then
  install -m 600 -o claviger -g claviger "$here/join.ticket" /run/claviger-join.ticket
  mkdir -p /run/systemd/system/clavigerd.service.d
  printf '[Service]\nExecStart=\nExecStart=%s\n' \
    '/usr/bin/clavigerd run --config /etc/claviger/clavigerd.toml --join /run/claviger-join.ticket' \
    > /run/systemd/system/clavigerd.service.d/join.conf
fi
systemctl daemon-reload

# A restart would seal the node. A stopped node may have been stopped on purpose, for example during a recovery.
if systemctl --quiet is-enabled clavigerd; then
  if systemctl --quiet is-active clavigerd; then systemctl reload clavigerd; fi
  echo "The files of node $NODE are updated. The node is $(systemctl is-active clavigerd), and was not restarted."
  echo "New certificates need no restart. A new address, new settings and a join ticket need: sudo systemctl restart clavigerd"
  exit
fi
if grep -q '^\[hsm\]' /etc/claviger/clavigerd.toml && ! said=$(try_hsm); then
  case $said in
    *"has a key"*already*) ;;
    *) fail "$said
The node is installed, but not started. Put its wrapped key or PIN file into /etc/claviger, readable by the user claviger.
Put variables that it needs into /etc/claviger/node.env. Then run this script again." ;;
  esac
fi
systemctl start clavigerd || fail_with_log clavigerd "node $NODE did not start. Fix the error above, and run this script again"
systemctl --quiet enable clavigerd
echo "Node $NODE is running."
