# Stands in for ssh, sudo and systemd, so that a plan's scripts install real nodes. The host at ADDRESS is the folder hosts/ADDRESS.
export HOSTS=$PWD/hosts
mkdir stubs
PATH=$PWD/stubs:$PATH
stub() { { printf '#!/usr/bin/env bash\nset -eu\n'; cat; } > "stubs/$1"; chmod +x "stubs/$1"; }

add_host() { mkdir -p "hosts/$1"/{home,etc/claviger/tls,etc/claviger-backup,var/lib/claviger-backup}; }

# Runs the node as a job of this shell, so that it ends with the test.
start_node() {
  mkdir -p "node$1"
  CLAVIGERD_NODE_DATA_DIR=$PWD/node$1/data CLAVIGERD_LISTEN_CLIENTS=$1:7001 CLAVIGERD_LISTEN_PEERS=$1:7002 \
    CLAVIGERD_LISTEN_METRICS=$1:7003 clavigerd run --config "hosts/$1/etc/claviger/clavigerd.toml" > "node$1/log" 2>&1 &
  echo $! > "hosts/$1/pid"
  until grep -q 'node is up' "node$1/log"; do kill -0 $!; sleep 0.1; done
}

stub move-paths << 'END'
sed -E "s#([ =\"'-])/(etc|var/lib|run|srv)/#\1$ROOT/\2/#g" "$@"
END
stub ssh << 'END'
[ "$1" != -t ] || shift
export ROOT=$HOSTS/$1
cd "$ROOT/home"
sh -c "$(move-paths <<< "${*:2}")"
END
stub scp << 'END'
export ROOT=$HOSTS/${3%:}
cp -r "$2" "$ROOT/home/"
move-paths -i "$ROOT/home/${2##*/}/install.sh"
END
stub sudo <<< 'exec "$@"'
stub id <<< 'echo 0'
stub journalctl <<< ''
stub install << 'END'
kept=()
while [ $# != 0 ]; do
  case $1 in -o | -g) shift ;; *) kept+=("$1") ;; esac
  shift
done
exec /usr/bin/install "${kept[@]}"
END
stub systemd-run << 'END'
while [[ $1 = -* || $1 = *=* ]]; do shift; done
exec env $(move-paths "$ROOT/etc/claviger-backup/env" | grep -v '^#' | tr -d "'") "$@"
END
stub systemctl << 'END'
case $* in
  *is-enabled*) [ -e "$ROOT/pid" ] ;;
  *'disable --now clavigerd') rm -f "$ROOT/pid" ;;
  'reload clavigerd') kill -HUP "$(cat "$ROOT/pid")" ;;
  *'enable --now claviger-backup') systemd-run claviger-backup once --metrics "$ROOT/var/lib/claviger-backup/claviger.prom" ;;
  *'enable --now claviger-doctor.timer') touch "$ROOT/timer-is-enabled" ;;
  'start claviger-doctor') eval "systemd-run $(sed -n 's|^ExecStart=/usr/bin/||p' "$ROOT/etc/systemd/system/claviger-doctor.service" | move-paths)" ;;
esac
END
