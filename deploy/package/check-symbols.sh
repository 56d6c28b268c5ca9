#!/usr/bin/env bash
# Refuses programs that would not start on RHEL 8, or that search the builder's folders for libraries.
#
#   deploy/package/check-symbols.sh FILE...
set -euo pipefail
export LC_ALL=C
# The newest symbol versions of its glibc, and of the libgcc_s of GCC 8.
VERSIONS_MAX=(GLIBC_2.28 GCC_7.0.0)

fail() {
  echo "package: $file $1; build it with: make release FOR=x86_64, or FOR=aarch64" >&2
  exit 1
}

for file; do
  dynamic=$(readelf --dynamic "$file")
  [[ ! $dynamic =~ \((RPATH|RUNPATH)\) ]] || fail "has an RPATH"

  for max in "${VERSIONS_MAX[@]}"; do
    newest=$({ echo "$max"; readelf --version-info "$file" | grep -o "${max%_*}_[0-9A-Z][0-9A-Z._]*" || true; } | sort -V | tail -n 1)
    [ "$newest" = "$max" ] || fail "needs $newest, which is newer than $max"
  done

  others=$(sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p' <<< "$dynamic" | grep -vE '^(lib(c|m|dl|rt|pthread|util|gcc_s)|ld-linux-.*)\.so\.[0-9]$' || true)
  [ -z "$others" ] || fail "needs ${others//$'\n'/ and }"
done
