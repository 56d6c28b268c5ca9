# Fetches the certificates and settings of the running nodes, but no private key. Then writes the rest of this directory.
here=$(dirname "$0")
files="tls/server.pem tls/peer.pem tls/callers-ca.pem tls/peers-ca.pem clavigerd.toml"

fetch() {
  # sudo may ask for a password, and that terminal cannot also carry the archive.
  ssh -t "$1" "umask 077 && sudo tar -C /etc/claviger -chf - $files > claviger-public.tar" || return
  # shellcheck disable=SC2086
  ssh "$1" "cat claviger-public.tar && rm claviger-public.tar" | tar -C "$2" -xof - $files
}

for node in $NODES; do
  folder=$here/$FETCHED/${node%=*}
  mkdir -p "$folder"
  fetch "${node#*=}" "$folder" || {
    echo "$0: cannot fetch the files of ${node#*=}. Try again. If that host is lost, remove it from the plan, and repeat the last \`claviger plan\`" >&2
    exit 1
  }
done
exec claviger plan "$here/$FETCHED/plan.toml" --out "$here" --take-over
