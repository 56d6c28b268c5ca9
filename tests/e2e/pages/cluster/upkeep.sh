# Installs the page for three hosts. Then renews its certificates, changes its CAs, and takes it over, while the nodes stay open.
. "$TOP/tests/e2e/pages/cluster/folder-hosts.sh"
unset XDG_CONFIG_HOME
install_page=deploy/three-hosts/README.md
net=127.$((RANDOM % 200 + 20)).$((RANDOM % 250))
tls=hosts/$net.1/etc/claviger/tls

fails_with() { if "${@:2}" > said 2>&1; then false; fi; cat said; grep -q "$1" said; }
check_nodes() { for n in 1 2 3; do claviger key get orders --addr "$net.$n:7001"; done; }
hand_out() { cp acme/operator-olga/* ~/.config/claviger/; }
change_cas() {
  run_page deploy/runbooks/change-authority.md "$1"
  check_nodes
  hand_out
  check_nodes
}

cat > plan.toml << 'END'
notify = """mail -s '100%h "$HOME"' \
  ops"""
END
sed -n '/^```toml/,/^```$/{/```/d;/^notify/d;p}' "$TOP/$install_page" |
  sed "s/claviger-\(.\).example.org/$net.\1/; s/backup.example.org/$net.9/" >> plan.toml
for n in 1 2 3 9; do add_host "$net.$n"; done

run_page $install_page '1. Write the plan'
for NAME in ada ben cleo dan eve; do (cd acme/custodian-$NAME; run_page $install_page "2. Collect the custodians' public files"); done
cp acme/custodian-*/*.pub acme/public-files

# If a host is down, the others are installed, and its keys stay here.
mv "hosts/$net.2" down
fails_with 'deploy.sh host-2$' sh acme/deploy.sh host-1 host-2 host-3
[ "$(echo acme/host-*/tls/peer.key)" = acme/host-2/tls/peer.key ]
mv down "hosts/$net.2"
run_page $install_page '3. Start the nodes'
for n in 1 2 3; do start_node "$net.$n"; done

run_page $install_page '4. Initialize the cluster'
use_share() { claviger custodian "$1" "acme/shares/$2.share" --private-file "acme/custodian-$2/$2.custodian" --config "acme/custodian-$2/config.toml"; }
for name in ada ben cleo; do use_share offer $name; done
claviger operator status --wait 60 --config acme/operator-olga/config.toml
for name in dan eve; do use_share rehearse $name; done

# The installation tests the notify command, which arrives unexpanded.
sh acme/configure.sh
stub mail <<< 'exit 1'
fails_with 'the notify command failed' sh acme/deploy.sh service-backup
stub mail <<< 'echo "$2" > "$HOSTS/subject"; cat > "$HOSTS/mail"'
sh acme/deploy.sh service-backup
[ "$(cat hosts/subject)" = '100%h "$HOME"' ]
[ -e "hosts/$net.9/timer-is-enabled" ]

run_page $install_page '8. Lock the directory away'
[ "$(find acme -name '*.key' | sort | xargs)" = 'acme/callers/ca.key acme/peers/ca.key' ]
sh acme/configure.sh
claviger key create orders

# A renewal keeps a CA that was added on a host.
claviger cert create-ca --out partner --algorithm p256
cat partner/ca.crt >> "hosts/$net.3/etc/claviger/tls/callers-ca.pem"
cp "$tls/server.pem" first-server.pem
run_page docs/plan.md 'Renew the certificates'
fails_with differ cmp first-server.pem "$tls/server.pem"
cat acme/callers/ca.crt partner/ca.crt | cmp - "hosts/$net.3/etc/claviger/tls/callers-ca.pem"

scp -r acme/host-2 "$net.1:"
fails_with 'key of another node' ssh "$net.1" sh host-2/install.sh

# No copy of the directory brings a retired CA back.
cp -r acme before-change
change_cas 'Trust the new CAs'
change_cas 'Switch to the new CAs'
cp -r acme during-change
change_cas 'Retire the old CAs'
for copy in before-change during-change; do fails_with "lacks the plan's CA" sh $copy/deploy.sh; done
cmp acme/callers/ca.crt "$tls/callers-ca.pem"
cmp acme/peers/ca.crt "$tls/peers-ca.pem"
cmp acme/callers/ca.crt "hosts/$net.9/etc/claviger-backup/ca.crt"

# The directory is lost. A takeover keeps the hosts' audit limits, and refuses a plan with another name.
mv acme lost
claviger plan plan.toml --out fresh
fails_with 'plan --take-over' sh fresh/deploy.sh host-1
sed 's/"acme"/"other"/' plan.toml > other.toml
claviger plan other.toml --out limited --take-over
fails_with 'has the cluster "acme"' sh limited/take-over.sh
claviger plan plan.toml --out limited --take-over
cmp limited/host-1/clavigerd.toml lost/host-1/clavigerd.toml

# Hosts without limits get none.
sed -i '/^\[audit\]/,$d' hosts/*/etc/claviger/clavigerd.toml*
run_page deploy/runbooks/lost-plan.md
fails_with '^0$' grep -c keep_bytes "hosts/$net.1/etc/claviger/clavigerd.toml"
fails_with 'change-ca switch' sh acme/renew.sh
check_nodes
hand_out
change_cas 'Switch to the new CAs'
change_cas 'Retire the old CAs'
cmp acme/callers/ca.crt "$tls/callers-ca.pem"

# The daily check reports a stopped node. The node starts with its new files, and the old shares open it.
kill "$(cat "hosts/$net.1/pid")"
wait "$(cat "hosts/$net.1/pid")"
rm hosts/mail
fails_with . ssh "$net.9" systemctl start claviger-doctor
grep -i 'node 1' hosts/mail

start_node "$net.1"
cp -r lost/shares acme/
for name in ada ben cleo; do
  cp lost/custodian-$name/$name.custodian acme/custodian-$name/
  use_share offer $name
done
claviger operator status --wait 60
check_nodes
