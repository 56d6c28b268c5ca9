# Usage: sh deploy.sh [host-N | service-backup | backup-REGION]...
# Copies each directory to its host, and runs its install.sh there. Without arguments, it updates all hosts. A new host also gets
# the packages in the current directory. Once a host has its private keys, the script deletes them here.
here=$(CDPATH='' cd "$(dirname "$0")" && pwd)
named=$*

say() { echo "$0: $*" >&2; }
contains() { case " $1 " in *" $2 "*) ;; *) return 1 ;; esac; }

deploy() {
  folder=$here/$name
  [ -d "$folder" ] || { say "$folder was moved away. Put a copy back"; return 1; }
  if [ -z "$named" ] && contains "$ADDED" "$name" && [ -e "$folder/tls/peer.key" ] && [ ! -e "$folder/join.ticket" ]; then
    say "$name has no join ticket. Unless the node has already joined, write one as STEPS.txt says"
    return 1
  fi

  packages=
  if [ -e "$folder/tls/peer.key" ] || [ -e "$folder/tls.key" ]; then
    for file in claviger_*.deb claviger-[0-9]*.rpm claviger-[0-9]*.tar.gz; do
      [ -e "$file" ] || continue
      set -- "$@" "$file"
      packages="$packages '$(printf %s "$file" | sed "s/'/'\\\\''/g")'"
    done
  fi
  case $host in *:*) destination="[$host]:" ;; *) destination=$host: ;; esac

  # A failed run may have left old keys or an old ticket there.
  # shellcheck disable=SC2029
  ssh "$host" "rm -rf $name" || return
  scp -r "$@" "$folder" "$destination" || return
  ssh -t "$host" "sudo sh $name/install.sh$packages && rm -r $name" || return

  [ ! -e "$folder/$RESTART_NEEDED" ] || restarts="$restarts $host"
  rm -f "$folder/tls/peer.key" "$folder/tls/server.key" "$folder/tls.key" "$folder/$RESTART_NEEDED"
}

for name; do
  case " $TARGETS" in *" $name="*) ;; *) say "$name is not in the plan. Name one of:$(echo " $TARGETS" | sed 's/=[^ ]*//g')"; exit 1 ;; esac
done

failed=
restarts=
for target in $TARGETS; do
  name=${target%=*}
  host=${target#*=}
  [ -z "$named" ] || contains "$named" "$name" || continue

  echo "Installing $name on $host."
  deploy || failed="$failed $name"
done

[ -z "$restarts" ] || say "new settings need \`sudo systemctl restart clavigerd\` on$restarts. Restart one node at a time, and wait until it is open"
[ -z "$failed" ] || { say "not all hosts are updated. Fix the errors above, and run: sh $0$failed
If a node has left the cluster, remove it from the plan or give its host a new number, and run \`claviger plan\` first."; exit 1; }
