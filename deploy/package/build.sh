#!/usr/bin/env bash
# Packs programs that are already built: the Debian packages claviger and claviger-pkcs11, a tar file for other systems, an SBOM and checksums.
# With FOR, it also packs an RPM.
#
#   deploy/package/build.sh PROGRAMS OUT
#
#   PROGRAMS   the folder with clavigerd, claviger, claviger-backup, claviger-kms-plugin and libclaviger_pkcs11_module.so
#   OUT        the folder for these files
#
# Tests can set QUICK=1, which leaves out the tar file, the SBOM, the checksums, the libraries' licences, and the source files that the
# manual links to. common.sh describes the other variables.
# shellcheck source=deploy/package/common.sh
. "$(dirname "$0")/common.sh"

built=$("$runnable/clavigerd" --version)
for program in claviger claviger-backup claviger-kms-plugin; do
  if [ "$("$runnable/$program" --version)" != "$program ${built#* }" ]; then
    fail "$program in $programs is of another build than $built; build all four with: make release"
  fi
done
set_version "$built"

name=claviger-$version-linux-$cpu
tree=$work/$name
crates=(clavigerd claviger-cli claviger-backup claviger-kms-plugin claviger-pkcs11-module)

# What the tar file and the package claviger both hold: the programs, their man pages, and the manual where it lies in the repository, so
# that its links work.
make_tree() {
  mkdir -p "$tree/bin"
  for program in clavigerd claviger claviger-backup claviger-kms-plugin; do
    copy_stripped "$programs/$program" "$tree/bin/$program"
  done
  [ -n "${QUICK:-}" ] || deploy/package/links.py > "$work/linked"
  printf '%s\n' client/examples docs deploy proto/proto >> "$work/linked"
  deploy/package/files.py < "$work/linked" > "$work/packed"
  tar --create --null --files-from="$work/packed" | tar --extract --no-same-permissions -C "$tree"
  deploy/package/man.py "$runnable" "$tree/man"
  [ -n "${QUICK:-}" ] || deploy/package/licences.py "${crates[@]}" > "$tree/LICENSES-of-libraries.txt"
}

make_root() {
  DESTDIR=$root sh "$tree/deploy/package/install.sh"
  completions bash bash-completion/completions/claviger
  completions zsh zsh/vendor-completions/_claviger
  completions fish fish/vendor_completions.d/claviger.fish
  install -D -m 755 -t "$root/DEBIAN" deploy/package/{postinst,prerm,postrm}
  echo /etc/needrestart/conf.d/claviger.conf > "$root/DEBIAN/conffiles"
}

completions() {
  mkdir -p "$(dirname "$root/usr/share/$2")"
  "$runnable/claviger" completions "$1" > "$root/usr/share/$2"
}

make_tar() {
  mkdir "$tree/lib"
  copy_stripped "$programs/libclaviger_pkcs11_module.so" "$tree/lib/claviger-pkcs11.so"
  tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -czf "$out/$name.tar.gz" "$name"
  echo "$out/$name.tar.gz"
}

# One package with the programs and the PKCS #11 module. It runs the Debian package's scripts.
make_rpm() {
  local files=$work/rpm/files
  mkdir -p "$files"
  cp -a "$root/usr" "$files"
  install -D -m 755 -t "$files/usr/lib64/pkcs11" "$tree/lib/claviger-pkcs11.so"
  install -D -m 644 /dev/stdin "$files/usr/share/p11-kit/modules/claviger.module" <<< 'module: claviger-pkcs11.so'
  mv "$files"/usr/share/zsh/{vendor-completions,site-functions}

  rpmbuild -bb --quiet --target "$cpu-linux" --buildroot "$work/rpm/root" --define "_topdir $work/rpm" --define "_rpmdir $out" \
    --define "files_folder $files" --define "scripts_folder $PWD/deploy/package" --define "built_version $debian_version" \
    --define "commit $commit" deploy/package/claviger.spec > /dev/null
  ls "$out"/claviger-*.rpm
}

make_sbom_and_checksums() {
  mv "$work/sbom" "$out/$name.cdx.json"
  (cd "$out" && sha256sum claviger[-_]* > SHA256SUMS)
  printf '%s\n' "$out/$name.cdx.json" "$out/SHA256SUMS"
}

# OUT changes only after all checks have passed.
deploy/package/pkcs11.sh "$programs" "$work/pkcs11" > /dev/null
make_tree
make_root
depends=$(list_dependencies "$root"/usr/bin/*)
[ -n "${QUICK:-}" ] || python3 -B deploy/package/sbom.py "$version" "$commit" "${crates[@]}" > "$work/sbom"

rm -f "$out"/claviger[-_]* "$out/SHA256SUMS"
build_deb claviger <<END
Depends: $depends, procps, systemd | systemd-standalone-sysusers, systemd | systemd-standalone-tmpfiles
Suggests: jq, openssh-client
Section: admin
Description: key management service of three or five nodes
 Programs ask Claviger to encrypt and decrypt, and the keys never leave it.
 Its nodes replicate the keys, and store them encrypted. Custodians open them
 together, each with a share of the root key, or an HSM does.
 .
 This package holds the node (clavigerd), the command line (claviger), the
 backup program (claviger-backup) and the plugin for Kubernetes
 (claviger-kms-plugin). It starts none of them.
END
mv "$work"/pkcs11/*.deb "$out"
ls "$out"/claviger-pkcs11_*.deb
[ -n "${QUICK:-}" ] || make_tar
[ -n "${QUICK:-}" ] || [ -z "${FOR:-}" ] || make_rpm
[ -n "${QUICK:-}" ] || make_sbom_and_checksums
