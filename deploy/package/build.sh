#!/usr/bin/env bash
# Packs programs that are already built: a Debian package, and a tar file for other systems.
#
#   deploy/package/build.sh PROGRAMS OUT
#
#   PROGRAMS   the folder with clavigerd, claviger, claviger-backup and claviger-kms-plugin
#   OUT        the folder for the two files
#
# DEBFULLNAME and DEBEMAIL say who maintains the package, as for Debian's own tools. The programs may need only libraries of Debian's
# packages; tests lift that with FOR_THIS_MACHINE=1, because they throw their package away. They can also set QUICK=1, which leaves out the
# tar file, the libraries' licences, and the source files that the manual links to.
set -euo pipefail
umask 022

programs=$(realpath "$1")
mkdir -p "$2"
out=$(realpath "$2")
cd "$(dirname "$0")/../.."

# From the programs, which may have been built from another commit than the one that is checked out.
built=$("$programs/clavigerd" --version)
for program in claviger claviger-backup claviger-kms-plugin; do
  if [ "$("$programs/$program" --version)" != "$program ${built#* }" ]; then
    echo "package: $program in $programs is of another build than $built; build all four with: make release" >&2
    exit 1
  fi
done
read -r _ version commit <<< "${built//[()]/}"
commit=${commit:-unknown}
debian_version=${version/-/\~}
maintainer="${DEBFULLNAME:-Claviger} <${DEBEMAIL:-maintainers@claviger.invalid}>"
# The same commit gives the same files.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
name=claviger-$version-linux-$(uname -m)
tree=$work/$name
root=$work/root
doc=$root/usr/share/doc/claviger

# What the tar file holds: the programs, their man pages, and the manual where it lies in the repository, so that its links work.
make_tree() {
  mkdir -p "$tree/bin"
  for program in clavigerd claviger claviger-backup claviger-kms-plugin; do
    strip --strip-unneeded -o "$tree/bin/$program" "$programs/$program"
  done
  [ -n "${QUICK:-}" ] || deploy/package/links.py > "$work/linked"
  printf '%s\n' client/examples docs deploy proto/proto >> "$work/linked"
  deploy/package/files.py < "$work/linked" > "$work/packed"
  tar --create --null --files-from="$work/packed" | tar --extract --no-same-permissions -C "$tree"
  deploy/package/man.py "$programs" "$tree/man"
  [ -n "${QUICK:-}" ] || deploy/package/licences.py clavigerd claviger-cli claviger-backup claviger-kms-plugin > "$tree/LICENSES-of-libraries.txt"
}

make_root() {
  mkdir -p "$root/usr" "$doc"
  cp -r "$tree/bin" "$root/usr"
  cp -r "$tree"/* "$doc"
  rm -r "${doc:?}/bin"
  mv "$doc/man" "$root/usr/share"
  ln -s deploy "$doc/examples"
  install -D -m 644 -t "$root/usr/lib/systemd/system" deploy/{clavigerd,claviger-backup,claviger-audit}.service deploy/claviger-issuer@.{service,timer}
  install -D -m 644 deploy/package/sysusers.conf "$root/usr/lib/sysusers.d/claviger.conf"
  install -D -m 644 deploy/package/tmpfiles.conf "$root/usr/lib/tmpfiles.d/claviger.conf"
  install -D -m 644 deploy/package/needrestart.conf "$root/etc/needrestart/conf.d/claviger.conf"
  completions bash bash-completion/completions/claviger
  completions zsh zsh/vendor-completions/_claviger
  completions fish fish/vendor_completions.d/claviger.fish
}

completions() {
  mkdir -p "$(dirname "$root/usr/share/$2")"
  "$programs/claviger" completions "$1" > "$root/usr/share/$2"
}

# What Debian wants to know of a package.
describe() {
  local depends
  depends=$(libraries)
  cat > "$doc/copyright" <<END
Copyright: the contributors to Claviger.
Claviger is licensed under the Apache License, version 2.0: see /usr/share/common-licenses/Apache-2.0.
The libraries in its programs, their licences and copyright notices: see LICENSES-of-libraries.txt.
END
  gzip -9n > "$doc/changelog.gz" <<END
claviger ($debian_version) unstable; urgency=medium

  * Built from commit $commit. CHANGELOG.md says how to upgrade.

 -- $maintainer  $(date -R -u -d "@$SOURCE_DATE_EPOCH")
END
  install -D -m 755 -t "$root/DEBIAN" deploy/package/{postinst,prerm,postrm}
  echo /etc/needrestart/conf.d/claviger.conf > "$root/DEBIAN/conffiles"
  (cd "$root" && find etc usr -type f -exec md5sum {} + | sort -k 2 > DEBIAN/md5sums)
  cat > "$root/DEBIAN/control" <<END
Package: claviger
Version: $debian_version
Architecture: $(dpkg --print-architecture)
Maintainer: $maintainer
Installed-Size: $(du -sk --exclude=DEBIAN "$root" | cut -f 1)
Depends: $depends, procps, systemd | systemd-standalone-sysusers, systemd | systemd-standalone-tmpfiles
Suggests: jq, openssh-client
Section: admin
Priority: optional
Description: key management service of three or five nodes
 Programs ask Claviger to encrypt and decrypt, and the keys never leave it.
 Its nodes replicate the keys, and store them encrypted. Custodians open them
 together, each with a share of the root key, or an HSM does.
 .
 This package holds the node (clavigerd), the command line (claviger), the
 backup program (claviger-backup) and the plugin for Kubernetes
 (claviger-kms-plugin). It starts none of them.
 .
 Built from commit $commit.
END
}

# The packages, and their versions, that the programs need to start.
libraries() {
  mkdir -p "$work/debian"
  touch "$work/debian/control"
  # Its warnings are about the missing debian/ folder, so they are shown only if it fails.
  if ! (cd "$work" && dpkg-shlibdeps ${FOR_THIS_MACHINE:+--ignore-missing-info} -O "$root"/usr/bin/* > depends 2> warnings); then
    cat "$work/warnings" >&2
    echo "package: the programs in $programs need a library that no Debian package holds; build them with: make release" >&2
    return 1
  fi
  sed 's/^shlibs:Depends=//' "$work/depends"
}

make_tree
make_root
describe
rm -f "$out"/claviger[-_]*
[ -n "${QUICK:-}" ] || tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -czf "$out/$name.tar.gz" "$name"
dpkg-deb --root-owner-group --build "$root" "$out" >/dev/null
ls "$out"/claviger[-_]*
