# Usage: sudo sh install.sh [PACKAGE.deb]
# The script installs the package only on a host that does not have Claviger yet. It does not upgrade.
here=$(dirname "$0")

fail() { echo "$0: $*" >&2; exit 1; }

fail_with_log() {
  journalctl --no-pager --lines 12 --output cat --unit "$1" >&2
  fail "$2"
}

# Installs a configuration file, unless it was edited on this host. A copy of the plan's last version shows that.
install_config() {
  if [ -e "$2" ] && ! cmp -s "$2" "$2.planned" && ! cmp -s "$2" "$here/$1"; then
    echo "$2 was edited on this host, so it is kept. Compare it with $2.planned" >&2
  else
    install -D -m "$3" -g "$4" "$here/$1" "$2"
  fi
  install -m "$3" -g "$4" "$here/$1" "$2.planned"
}

[ "$(id -u)" = 0 ] || fail "run this script with sudo"
if ! command -v clavigerd > /dev/null; then
  [ $# = 1 ] || fail "Claviger is not installed. Pass exactly one package: sudo sh $0 claviger_VERSION.deb"
  dpkg --install "$1"
elif [ $# != 0 ]; then
  echo "Keeping the installed $(clavigerd --version)."
fi
