# The script acts as the first administrator of the plan. To act as another one, pass their name, or the absolute path of
# their config.toml.
cd "$(dirname "$0")" || exit
# These variables would override the configuration file, and could name another cluster.
unset CLAVIGER_ADDR CLAVIGER_CA CLAVIGER_CERT CLAVIGER_KEY_FILE CLAVIGER_TOKEN_FILE CLAVIGER_TENANT CLAVIGER_OUTPUT
export CLAVIGER_CONFIG="$PWD/operator-${1:-$FIRST_ADMINISTRATOR}/config.toml"
case ${1:-} in /*) CLAVIGER_CONFIG=$1 ;; esac
# An IPv6 address looks like a pattern of file names.
set -f

fail() { echo "$0: $*" >&2; exit 1; }
run() { echo "+ $*"; "$@"; }

# The last step of the installation deletes the administrators' keys here. Use the caller's own files then, if they are for this cluster.
own=${XDG_CONFIG_HOME:-${HOME:-}/.config}/claviger
if [ $# = 0 ] && [ ! -e "${CLAVIGER_CONFIG%/*}/tls.key" ] && cmp -s "$own/ca.crt" "${CLAVIGER_CONFIG%/*}/ca.crt"; then
  CLAVIGER_CONFIG=$own/config.toml
  [ -e "$CLAVIGER_CONFIG" ] || fail "$CLAVIGER_CONFIG is missing. Copy it from your own directory in $PWD"
fi
case $CLAVIGER_CONFIG in "$PWD"/*)
  [ -e "${CLAVIGER_CONFIG%/*}/tls.key" ] ||
    fail "${CLAVIGER_CONFIG%/*} has no tls.key. To use your own files, run: sh $0 ~/.config/claviger/config.toml" ;;
esac
