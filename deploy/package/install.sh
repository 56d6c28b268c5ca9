#!/bin/sh
# Installs or upgrades the unpacked tar file, with the same paths, users and units as the packages. It starts nothing.
#
#   sudo sh deploy/package/install.sh
#
# With DESTDIR, it only copies the files below that folder.
set -eu
umask 022
tree=$(CDPATH='' cd "$(dirname "$0")/../.." && pwd)
usr=${DESTDIR:-}/usr
doc=$usr/share/doc/claviger

[ -f "$tree/bin/clavigerd" ] || { echo "$0: this script is for the tar file of \`make package\`; unpack that, and run its copy" >&2; exit 1; }
if [ -z "${DESTDIR:-}" ]; then
  [ "$(id -u)" = 0 ] || { echo "$0: run this script with sudo" >&2; exit 1; }
  # Home folders are often mounted without the right to run programs.
  trial=$usr/bin/.clavigerd-trial
  trap 'rm -f "$trial"' EXIT
  install "$tree/bin/clavigerd" "$trial"
  "$trial" --version || { echo "$0: these programs do not run here; use the tar file for $(uname -m)" >&2; exit 1; }
fi

# `install` replaces a file instead of writing into it, so a running node keeps its program.
install -D -m 755 -t "$usr/bin" "$tree"/bin/*
install -D -m 644 "$tree/deploy/package/sysusers.conf" "$usr/lib/sysusers.d/claviger.conf"
install -D -m 644 "$tree/deploy/package/needrestart.conf" "${DESTDIR:-}/etc/needrestart/conf.d/claviger.conf"
for unit in clavigerd.service claviger-backup.service claviger-audit.service claviger-issuer@.service claviger-issuer@.timer; do
  install -D -m 644 -t "$usr/lib/systemd/system" "$tree/deploy/$unit"
done

rm -rf "$doc"
mkdir -p "$doc"
for entry in "$tree"/*; do
  case ${entry##*/} in
    bin | lib) ;;
    man) cp -R "$entry" "$usr/share" ;;
    *) cp -R "$entry" "$doc" ;;
  esac
done
ln -s deploy "$doc/examples"

[ -n "${DESTDIR:-}" ] || DPKG_ROOT='' sh "$tree/deploy/package/postinst" configure
