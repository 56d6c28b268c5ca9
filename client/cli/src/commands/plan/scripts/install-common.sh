# Usage: sudo sh install.sh [PACKAGE...]
# A package is a .deb, an .rpm or the tar file. The script installs the one that fits, but only on a host that does not have Claviger yet.
here=$(dirname "$0")

fail() { echo "$0: $*" >&2; exit 1; }

fail_with_log() {
  journalctl --no-pager --lines 12 --output cat --unit "$1" >&2
  fail "$2"
}

# Installs a configuration file, unless it was edited on this host. A copy of the plan's last version shows that.
install_config() {
  if [ -e "$2" ] && ! cmp -s "$2" "$2.planned" && ! cmp -s "$2" "$here/$1"; then
    echo "$2 was edited on this host, so it is kept. It misses the plan's changes until you replace it with $2.planned" >&2
  else
    install -D -m "$3" -g "$4" "$here/$1" "$2"
  fi
  install -m "$3" -g "$4" "$here/$1" "$2.planned"
}

# Prints each certificate of a PEM file as one line.
list_cas() {
  [ ! -e "$1" ] || tr -d ' \r' < "$1" | awk '/BEGINCERTIFICATE/ { text = ""; next } /ENDCERTIFICATE/ { print text } { text = text $0 }'
}
has_ca() { list_cas "$1" | grep -q -x -F -e "$2"; }

# check_cas PLANNED INSTALLED: refuses to bring back a CA that this host has dropped. The plan lists its oldest CA first.
check_cas() {
  [ -s "$2" ] || return 0
  for ca in $(list_cas "$1" | head -n 1) $(list_cas "$here/retired-cas.pem"); do
    if has_ca "$2" "$ca"; then return; fi
  done
  fail "$2 lacks the plan's CA, so no file was changed. Is this an old copy of the plan's directory, or another cluster's?
If you replaced a CA by hand, move the new CA to callers/ or peers/ in that directory, and run \`claviger plan\` again.
If that directory was lost, run \`claviger plan --take-over\`. To give this host to another cluster, delete $2."
}

# install_cas PLANNED INSTALLED MODE OWNER: keeps a CA that was added on this host, unless the plan has retired it.
install_cas() {
  merged=$(mktemp)
  cat "$1" > "$merged"
  for ca in $(list_cas "$2"); do
    if has_ca "$1" "$ca" || has_ca "$here/retired-cas.pem" "$ca"; then continue; fi
    echo "$2 has a CA that is not in the plan. This host still trusts it." >&2
    printf '%s\n' '-----BEGIN CERTIFICATE-----' "$ca" '-----END CERTIFICATE-----' | fold -w 64 >> "$merged"
  done
  install -C -m "$3" -o "$4" -g "$4" "$merged" "$2"
  rm "$merged"
}

# Succeeds if two certificates are for the same key.
has_same_key() {
  hash=$(claviger cert show "$1" --output table | grep -m 1 '^key hash') && claviger cert show "$2" --output table | grep -q -x -F "$hash"
}

install_package() {
  case $1 in
    *.deb) dpkg --install "$1" ;;
    *.rpm) rpm --install "$1" ;;
    *.tar.gz)
      unpacked=$(mktemp -d "$here/unpacked.XXXXXX")
      # deploy.sh could not delete a folder of root's.
      trap 'rm -rf "$unpacked"' EXIT
      tar -xzf "$1" -C "$unpacked" --strip-components 1
      sh "$unpacked/deploy/package/install.sh"
      ;;
    *) fail "$1 is no package: pass a .deb, an .rpm or a .tar.gz" ;;
  esac
}

# Prints the file for this host's CPU and package manager, or else the tar file for its CPU.
choose_package() {
  if [ $# = 1 ]; then echo "$1"; return; fi
  if command -v dpkg > /dev/null; then
    native=_$(dpkg --print-architecture).deb
  elif command -v rpm > /dev/null; then
    native=.$(uname -m).rpm
  fi

  for ending in ${native:-} "-$(uname -m).tar.gz"; do
    chosen=
    for file; do
      case $file in *"$ending") ;; *) continue ;; esac
      [ -z "$chosen" ] || fail "both $chosen and $file fit this host. Keep exactly one package of each kind"
      chosen=$file
    done
    if [ -n "$chosen" ]; then echo "$chosen"; return; fi
  done
  fail "Claviger is not installed. Install it on this host, or pass a package for $(uname -m): sudo sh $0 PACKAGE"
}

[ "$(id -u)" = 0 ] || fail "run this script with sudo"
if ! command -v clavigerd > /dev/null; then
  package=$(choose_package "$@")
  install_package "$package"
elif [ $# != 0 ]; then
  echo "Keeping the installed $(clavigerd --version)."
fi
