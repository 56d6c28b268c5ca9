#!/usr/bin/env bash
# Packs the PKCS #11 module, which is already built, as the Debian package claviger-pkcs11. It depends on neither claviger nor RocksDB.
#
#   deploy/package/pkcs11.sh PROGRAMS OUT
#
#   PROGRAMS   the folder with libclaviger_pkcs11_module.so. If clavigerd is there too, both must be of the same build
#   OUT        the folder for the package
#
# Tests can set QUICK=1, which leaves out the libraries' licences. common.sh describes the other variables.
# shellcheck source=deploy/package/common.sh
. "$(dirname "$0")/common.sh"

library=$programs/libclaviger_pkcs11_module.so
[ -f "$library" ] || fail "$library is missing; build it with: make release"
# In a workspace build, the other crates add tokio's signal driver, whose panic message this is. The driver keeps a global socket pair, so
# the module would fail in a forked child that closes all descriptors.
if [ -z "${FOR_THIS_MACHINE:-}" ] && LC_ALL=C grep --quiet --fixed-strings 'EOF on self-pipe' "$library"; then
  fail "$library was built together with other crates, and holds tokio's signal driver; build it with: make release"
fi
built=$(LC_ALL=C grep --text --only-matching --max-count=1 -E 'claviger-pkcs11 [0-9][!-~]* \([!-(*-~]*\)' "$library" | sed -n 1p) ||
  fail "$library does not name its version; build it with: make release"
if [ -e "$programs/clavigerd" ]; then
  node=$("$runnable/clavigerd" --version)
  [ "${built#* }" = "${node#* }" ] || fail "$library is $built, which is another build than $node; build both with: make release"
fi
set_version "$built"

# p11-kit's default directory for modules. ssh-agent also allows it.
modules=$root/usr/lib/$(dpkg-architecture --host-arch "$debian_cpu" --query DEB_HOST_MULTIARCH 2> /dev/null)/pkcs11
doc=$root/usr/share/doc/claviger-pkcs11
mkdir -p "$modules" "$doc" "$root/etc/claviger-pkcs11" "$root/usr/share/p11-kit/modules"
copy_stripped "$library" "$modules/claviger-pkcs11.so"
chmod 644 "$modules/claviger-pkcs11.so"
cat > "$root/usr/share/p11-kit/modules/claviger.module" <<END
# Registers Claviger's PKCS #11 module with p11-kit. See pkcs11.conf(5).
# To change a field, set it in /etc/pkcs11/modules/claviger.module.
module: claviger-pkcs11.so
END
install -m 644 docs/pkcs11.md "$doc"
[ -n "${QUICK:-}" ] || deploy/package/licences.py claviger-pkcs11-module > "$doc/LICENSES-of-libraries.txt"

depends=$(list_dependencies "$modules/claviger-pkcs11.so")
build_deb claviger-pkcs11 <<END
Depends: $depends
Section: libs
Description: PKCS #11 module that signs with keys in a Claviger cluster
 OpenSSL, OpenSSH, nginx, Java and other programs load this module to sign.
 The private keys never leave the cluster, which checks the caller's rights
 and writes its audit log.
 .
 The module is registered with p11-kit. It shows no tokens until it has a
 configuration file, such as /etc/claviger-pkcs11/config.toml.
END
