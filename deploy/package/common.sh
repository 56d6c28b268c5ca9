# shellcheck shell=bash
# What build.sh and pkcs11.sh share. They source it with their arguments, PROGRAMS and OUT, and continue at the top of the repository.
#
# DEBFULLNAME and DEBEMAIL say who maintains the package, as for Debian's own tools. The same commit, or the same SOURCE_DATE_EPOCH, gives
# the same files. The programs may need only libraries of Debian's packages, and the PKCS #11 module must be built alone. Tests lift both
# rules with FOR_THIS_MACHINE=1, because they throw their packages away.
#
# FOR=x86_64 or FOR=aarch64 packs the programs of `make release FOR=...`, which run on glibc 2.28.
set -euo pipefail
umask 022

fail() {
  echo "package: $1" >&2
  exit 1
}

[ $# = 2 ] || fail "usage: $0 PROGRAMS OUT"
programs=$(realpath "$1")
mkdir -p "$2"
out=$(realpath "$2")
cd "$(dirname "$0")/../.."

maintainer="${DEBFULLNAME:-Claviger} <${DEBEMAIL:-maintainers@claviger.invalid}>"
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# The files of the Debian package.
root=$work/root

cpu=${FOR:-$(uname -m)}
debian_cpu=$(dpkg --print-architecture)
tool_prefix=
# The same programs, in a form that runs on this machine.
runnable=$programs
if [ -n "${FOR:-}" ]; then
  debian_cpu=$(dpkg-architecture --host-type "$cpu-linux-gnu" --query DEB_HOST_ARCH 2> /dev/null)
  tool_prefix=${CARGO_TARGET_DIR:-target}/tools/cross/gcc-$cpu/bin/$cpu-conda-linux-gnu-
  runnable=$work/launchers
  tools/build/cross-launchers "$cpu" "$programs" "$runnable"
fi

# copy_stripped FROM TO
copy_stripped() {
  "${tool_prefix}strip" --strip-unneeded -o "$2" "$1"
}

# Takes `NAME VERSION (COMMIT)` from what is packed, which may have been built from another commit than the one that is checked out.
set_version() {
  read -r _ version commit <<< "${1//[()]/}"
  commit=${commit:-unknown}
  debian_version=${version/-/\~}
}

# Prints the packages, and their versions, that the given programs or libraries need to start.
list_dependencies() {
  if [ -n "${FOR:-}" ]; then
    deploy/package/check-symbols.sh "$@" && echo 'libc6 (>= 2.28), libgcc-s1 | libgcc1'
    return
  fi

  mkdir -p "$work/debian"
  touch "$work/debian/control"
  # Its warnings are about the missing debian/ folder, so they are shown only if it fails.
  if ! (cd "$work" && dpkg-shlibdeps ${FOR_THIS_MACHINE:+--ignore-missing-info} -O "$@" > depends 2> warnings); then
    cat "$work/warnings" >&2
    fail "the programs in $programs need a library that no Debian package holds; build them with: make release"
  fi
  sed 's/^shlibs:Depends=//' "$work/depends"
}

# Packs $root as the package $1, into $out. Standard input has the control fields that differ between the packages, with Description last.
build_deb() {
  local package=$1 doc=$root/usr/share/doc/$1
  mkdir -p "$doc" "$root/DEBIAN"
  cat > "$doc/copyright" <<END
Copyright: the contributors to Claviger.
Claviger is licensed under the Apache License, version 2.0: see /usr/share/common-licenses/Apache-2.0.
The libraries that are compiled into it, their licences and copyright notices: see LICENSES-of-libraries.txt.
END
  gzip -9n > "$doc/changelog.gz" <<END
$package ($debian_version) unstable; urgency=medium

  * Built from commit $commit. CHANGELOG.md says how to upgrade.

 -- $maintainer  $(date -R -u -d "@$SOURCE_DATE_EPOCH")
END
  (cd "$root" && find etc usr -type f -exec md5sum {} + | LC_ALL=C sort -k 2 > DEBIAN/md5sums)
  cat > "$root/DEBIAN/control" <<END
Package: $package
Version: $debian_version
Architecture: $debian_cpu
Maintainer: $maintainer
Installed-Size: $(du -sk --exclude=DEBIAN "$root" | cut -f 1)
Priority: optional
$(cat)
 .
 Built from commit $commit.
END
  rm -f "$out/$package"_*.deb
  # Ubuntu's default is zstd, which Debian 11 cannot read.
  DPKG_DEB_COMPRESSOR_TYPE=${DPKG_DEB_COMPRESSOR_TYPE:-xz} dpkg-deb --root-owner-group --build "$root" "$out" > /dev/null
  ls "$out/$package"_*.deb
}
