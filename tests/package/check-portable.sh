#!/usr/bin/env bash
# Checks the files of `make package FOR=CPU`: all three kinds hold the same programs, and those take the tour on glibc 2.28. Wants root.
#
#   tests/package/check-portable.sh x86_64|aarch64 PACKAGES
set -euo pipefail
cpu=$1 packages=$(realpath "$2")
packaging=$(dirname "$0")/../../deploy/package
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

fail() {
  echo "package: $1" >&2
  exit 1
}

[ "$(cd "$packages" && sha256sum --check SHA256SUMS | grep -c ': OK$')" = 5 ] || fail "SHA256SUMS does not cover the five files"

mkdir "$work"/{deb,rpm,tar,unpacked}
for deb in "$packages"/*.deb; do
  dpkg-deb --extract "$deb" "$work/deb"
done
rpm --root "$work/rpm" --install --nodeps --noscripts --ignorearch "$packages"/claviger-*."$cpu".rpm 2> "$work/said" || fail "$(cat "$work/said")"
tar -C "$work/unpacked" --strip-components 1 -xzf "$packages"/claviger-*-"$cpu".tar.gz
DESTDIR=$work/tar sh "$work/unpacked/deploy/package/install.sh"

for kind in rpm tar; do
  for folder in usr/bin usr/lib/systemd usr/lib/sysusers.d; do
    diff -r "$work/deb/$folder" "$work/$kind/$folder" || fail "the $kind differs from the Debian package"
  done
done
"$packaging/check-symbols.sh" "$work"/deb/usr/bin/* "$work"/{deb/usr/lib/*,rpm/usr/lib64}/pkcs11/*.so "$work"/unpacked/lib/*.so

# As rpm would run it after an upgrade. The variable makes the script act on that root.
rpm --query --package --queryformat '%{POSTIN}' "$packages"/*.rpm | DPKG_ROOT=$work/rpm sh -s 2 > "$work/said" 2>&1 || fail "$(cat "$work/said")"
[ "$(stat -c %a "$work/rpm/etc/claviger/tls")" = 700 ] || fail "the RPM does not create /etc/claviger/tls"

"$packaging/../../tools/build/cross-launchers" "$cpu" "$work/rpm/usr/bin" "$work/launchers"
env -i PATH="$work/launchers:$PATH" "$work/rpm/usr/share/doc/claviger/docs/tour.sh" > "$work/said" 2>&1 || fail "$(tail -n 40 "$work/said")"
echo "package: the three kinds agree, and took the tour on glibc 2.28 for $cpu"
