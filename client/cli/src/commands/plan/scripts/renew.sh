# Usage: sh renew.sh [--change-ca trust|switch|retire]
# Renews the certificates of all hosts, people and programs in the plan, as of the last `claviger plan`. It needs no private key
# except the CAs', and contacts no host. deploy.sh then installs the new files.
here=$(dirname "$0")
if [ -e "$here/../plan.toml" ] && ! cmp -s "$here/../plan.toml" "$here/$LAST_PLAN"; then
  echo "$0: warning: plan.toml differs from the plan that this script uses. If you have changed it, run \`claviger plan\` first" >&2
fi
exec claviger plan "$here/$LAST_PLAN" --out "$here" --renew "$@"
