#!/usr/bin/env bash
# Installs each Debian package into an empty root, loads the PKCS #11 module, and takes the tour with the programs and pages. Wants root.
#
#   tests/package/check.sh PROGRAMS      the folder with clavigerd, claviger, claviger-backup, claviger-kms-plugin and the module
set -euo pipefail

packaging=$(dirname "$0")/../../deploy/package
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root

main() {
  # Little compression: these files are not kept. Programs that were built for tests may link conda-forge's RocksDB.
  FOR_THIS_MACHINE=1 DPKG_DEB_COMPRESSOR_TYPE=gzip DPKG_DEB_COMPRESSOR_LEVEL=1 "$packaging/build.sh" "$1" "$work/out" > /dev/null
  [ "$(cd "$work/out" && sha256sum --check SHA256SUMS | grep -c ': OK$')" = 4 ] || fail "SHA256SUMS does not cover the four files"
  grep -q '"purl": "pkg:cargo/openraft@' "$work"/out/*.cdx.json || fail "the SBOM does not list the libraries"
  mkdir -p "$root/var/lib/dpkg"
  touch "$root/var/lib/dpkg/status"
  module_installs_alone
  refuses_workspace_module "$1"

  in_root --install "$work"/out/claviger_*.deb
  [ "$(stat -c %a:%u "$root/etc/claviger/tls")" = "700:$(id_of claviger)" ] || fail "/etc/claviger/tls is not the node's alone"
  names_its_build
  quietly "a link of the manual leads nowhere" env -C "$root/usr/share/doc/claviger" deploy/package/links.py
  has_man_pages
  never_restarts_a_node
  quietly "the tour fails" env -i PATH="$root/usr/bin:$PATH" "$root/usr/share/doc/claviger/docs/tour.sh"

  install -D -m 600 /dev/null "$root/var/lib/claviger/state"
  in_root --purge claviger
  [ -e "$root/var/lib/claviger/state" ] || fail "a purge deletes the node's state"
  [ ! -e "$root/usr/bin/clavigerd" ] || fail "a purge leaves the programs"

  tar -C "$work" -xzf "$work"/out/*.tar.gz
  quietly "the programs of the tar file do not start" "$work"/claviger-*/bin/clavigerd --version
  load_module "$work"/claviger-*/lib/claviger-pkcs11.so
  refuses_rpath_and_new_symbols
  echo "package: installed into an empty root, loaded, toured, upgraded and purged"
}

# The root has no other packages, so those that ours depends on are this host's.
in_root() {
  quietly "dpkg $1 fails" dpkg --root="$root" --log="$work/dpkg.log" --force-script-chrootless --force-depends "$@"
}

id_of() {
  sed -n "s/^$1:x:\([0-9]*\):.*/\1/p" "$root/etc/passwd"
}

module_installs_alone() {
  local depends module
  depends=$(dpkg-deb --field "$work"/out/claviger-pkcs11_*.deb Depends)
  [[ $depends = libc6\ * && ! $depends =~ rocksdb|claviger ]] || fail "claviger-pkcs11 has the wrong dependencies: $depends"
  in_root --install "$work"/out/claviger-pkcs11_*.deb
  # The file that p11-kit would load.
  module=$(sed -n 's/^module: //p' "$root/usr/share/p11-kit/modules/claviger.module")
  module=$root/usr/lib/$(dpkg-architecture --query DEB_HOST_MULTIARCH)/pkcs11/$module
  load_module "$module"
  # With FOR_THIS_MACHINE, Depends would not name conda-forge's RocksDB.
  [[ $(ldd "$module") != *rocksdb* ]] || fail "the PKCS #11 module links RocksDB"
  [ -d "$root/etc/claviger-pkcs11" ] || fail "claviger-pkcs11 lacks /etc/claviger-pkcs11"
  in_root --purge claviger-pkcs11
  [ -z "$(find "$root" -name 'claviger*')" ] || fail "a purge leaves files of claviger-pkcs11"
}

# Only a workspace build has the signal driver. Look for its symbols, so that this fails if tokio changes the text that pkcs11.sh matches.
refuses_workspace_module() {
  nm --demangle "$1/libclaviger_pkcs11_module.so" > "$work/symbols"
  grep -q 'tokio::runtime::signal::' "$work/symbols" || return 0
  ! FOR_THIS_MACHINE='' "$packaging/pkcs11.sh" "$1" "$work/refused" > "$work/said" 2>&1 || fail "pkcs11.sh packs a module with a signal driver"
  grep -q 'signal driver.*make release' "$work/said" || fail "pkcs11.sh fails for another reason: $(cat "$work/said")"
}

refuses_rpath_and_new_symbols() {
  echo 'int f(void) { return 0; }' | cc -x c -shared -Wl,-rpath,/build -o "$work/rpath.so" -
  # close_range is new in glibc 2.34.
  echo 'int close_range(); int f(void) { return close_range(); }' | cc -x c -shared -o "$work/newer.so" -
  # This helper is new in the libgcc_s of GCC 12.
  local refused=(rpath newer)
  if [ "$(uname -m)" = x86_64 ]; then
    echo '_Float16 f(double d) { return d; }' | cc -x c -shared -shared-libgcc -o "$work/libgcc.so" -
    refused+=(libgcc)
  fi

  for name in "${refused[@]}"; do
    ! "$packaging/check-symbols.sh" "$work/$name.so" 2> "$work/said" || fail "check-symbols.sh accepts $name.so"
    grep -qE 'has an RPATH|needs GLIBC_2.34|needs GCC_12' "$work/said" || fail "check-symbols.sh fails for another reason: $(cat "$work/said")"
  done
}

load_module() {
  local program='import ctypes as c, sys; sys.exit(c.CDLL(sys.argv[1]).C_GetFunctionList(c.byref(c.c_void_p())) != 0)'
  quietly "$1 does not load" python3 -c "$program" "$1"
}

names_its_build() {
  local version commit
  version=$(dpkg-deb --field "$work"/out/claviger_*.deb Version)
  commit=$(dpkg-deb --field "$work"/out/claviger_*.deb Description | sed -n 's/^ Built from commit \(.*\)\.$/\1/p')
  [ "$("$root/usr/bin/clavigerd" --version)" = "clavigerd ${version/\~/-} ($commit)" ] || fail "the package names another build than it holds"
  dpkg-deb --field "$work"/out/claviger_*.deb Depends | grep -q '^libc6 ' || fail "the package does not depend on the C library"
}

has_man_pages() {
  for page in "$root"/usr/share/man/man*/*; do
    zcat "$page" | groff -man -Tutf8 -ww -z 2> "$work/said"
    [ ! -s "$work/said" ] || fail "$page: $(cat "$work/said")"
  done
  zcat "$root/usr/share/man/man1/claviger-key.1.gz" | groff -man -Tascii -P-cbou > "$work/page"
  grep -q 'claviger key rotate' "$work/page" || fail "claviger-key(1) lacks its subcommands"
}

# Runs the scripts of an upgrade as on a host where systemd says that the node runs, and looks at what they ask of it.
never_restarts_a_node() {
  mkdir "$work/stubs"
  for name in systemctl systemd-sysusers systemd-tmpfiles; do
    printf '#!/bin/sh\necho "%s $*" >> "%s"\n' "$name" "$work/asked" > "$work/stubs/$name"
    chmod +x "$work/stubs/$name"
  done
  PATH="$work/stubs:$PATH" "$root/var/lib/dpkg/info/claviger.prerm" upgrade 9.9
  PATH="$work/stubs:$PATH" "$root/var/lib/dpkg/info/claviger.postinst" configure 0.0 > "$work/told"
  grep -q 'is-active clavigerd' "$work/asked" || fail "an upgrade does not look whether a node runs"
  ! grep -E 'start.* clavigerd|stop|enable' "$work/asked" || fail "an upgrade restarts the node"
  grep -q 'still runs the previous release' "$work/told" || fail "an upgrade does not say that the node must be restarted"
}

# Runs a command, and shows what it said only if it fails.
quietly() {
  local failure=$1
  shift
  "$@" > "$work/said" 2>&1 || { cat "$work/said" >&2; fail "$failure"; }
}

fail() {
  echo "package: $1" >&2
  exit 1
}

main "$@"
