#!/usr/bin/env bash
# Refuses programs that would not start on RHEL 8, or that search the builder's folders for libraries.
#
#   deploy/package/check-symbols.sh FILE...
set -euo pipefail
export LC_ALL=C
GLIBC_MAX=GLIBC_2.28

fail() {
  echo "package: $file $1; build it with: make release FOR=x86_64, or FOR=aarch64" >&2
  exit 1
}

for file; do
  dynamic=$(readelf --dynamic "$file")
  [[ ! $dynamic =~ \((RPATH|RUNPATH)\) ]] || fail "has an RPATH"

  newest=$({ echo $GLIBC_MAX; readelf --version-info "$file" | grep -o 'GLIBC_[0-9A-Z][0-9A-Z._]*'; } | sort -V | tail -n 1)
  [ "$newest" = $GLIBC_MAX ] || fail "needs $newest, which is newer than $GLIBC_MAX"

  others=$(sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p' <<< "$dynamic" | grep -vE '^(lib(c|m|dl|rt|pthread|util|gcc_s)|ld-linux-.*)\.so\.[0-9]$' || true)
  [ -z "$others" ] || fail "needs ${others//$'\n'/ and }"
done
