# The lifetimes that docs/plan.md promises, in new directories and in those of 0.4.0, with a moved clock.
tar -xof "$TOP/tests/compat/format-4/plan.tar.gz"
cc -std=gnu23 -shared -fPIC -o clock.so "$TOP/tests/support/harness/src/shifted_clock.c"
mkdir shifted
printf '#!/bin/sh\nLD_PRELOAD="%s" exec "%s" "$@"\n' "$PWD/clock.so" "$(command -v claviger)" > shifted/claviger
chmod +x shifted/claviger
PATH=$PWD/shifted:$PATH

go_to_day() {
  now=$(($(cat created) + $1 * 86400))
  export CLAVIGER_TEST_CLOCK_SHIFT=$((now - $(date +%s)))
}
days_left() { claviger cert show "$@" --output json | jq -r "map((.not_after[:19] + \"Z\" | fromdate) - $now | . / 86400 | round) | join(\" \")"; }
states() { "$@" --output json | jq -r '.directories // .certificates | map(.state) | unique | join(" ")'; }
fails_with() { if "${@:2}" > said 2>&1; then false; fi; cat said; grep -q -e "$1" said; }
bootstrap() { claviger cert bootstrap --domain example.org --out "$@"; }

# check_lifetimes DIRECTORY DAYS_OF_THE_CA
check_lifetimes() {
  [ "$(days_left $(find "$1" -name server.pem | sort))" = '825 809 793' ]
  [ "$(days_left $(find "$1" -name peer.pem))" = "$2 $2 $2" ]
  [ "$(days_left "$1"/{operator-olga,service-app,custodian-ada,service-backup}/tls.crt)" = "825 825 $2 $2" ]
}

go_to_day 0
claviger plan plan.toml --out new
bootstrap new-pki --operator olga --custodian ada --service app,backup
for folder in new new-pki; do check_lifetimes $folder 3650; done
bootstrap new-pki --nodes 4,5
[ "$(days_left new-pki/node-[45]/server.pem)" = '777 761' ]

sed '1i certificate_days = 30' plan.toml > short.toml
claviger plan short.toml --out short
[ "$(days_left short/host-*/tls/server.pem short/host-1/tls/peer.pem short/custodian-ada/tls.crt)" = '30 27 24 30 30' ]
bootstrap new-pki --renew --days 30
[ "$(days_left new-pki/custodian-ada/tls.crt)" = 30 ]

cp -r acme upgraded
claviger plan plan.toml --out upgraded
grep '^1. Renew the certificates now' upgraded/STEPS.txt

# All certificates of 0.4.0 have expired, and piet has left. The renewal needs only the CAs' keys.
go_to_day 500
rm acme/host-*/tls/*.key acme/*/tls.key
sed -i 's/, "piet"//' plan.toml
sh upgraded/renew.sh 2> said
grep 'plan.toml differs' said
cp acme/host-1/clavigerd.toml released.toml
[ "$(states claviger plan plan.toml --out acme)" = expired ]
[ "$(states bootstrap pki)" = expired ]
sh acme/renew.sh 2> said
grep 'operator-piet is not in the plan' said
bootstrap pki --renew
for folder in acme pki; do check_lifetimes $folder 3150; done
[ "$(days_left acme/operator-piet/tls.crt)" = -410 ]

# Only new directories limit the audit log without being asked.
diff -I '^administrators' released.toml acme/host-1/clavigerd.toml
[ "$(grep -c '^keep_bytes\|^keep_days_min' new/host-1/clavigerd.toml)" = 2 ]

# A custodian needs no new file, and `cert renew` keeps the long lifetimes.
go_to_day 900
cp acme/custodian-ada/tls.crt ada.crt
sh acme/renew.sh
cmp ada.crt acme/custodian-ada/tls.crt
for file in new/host-*/tls/server.pem new/*/tls.crt; do claviger cert renew "$file" --ca new/callers; done
for file in new/host-*/tls/peer.pem; do claviger cert renew "$file" --ca new/peers; done
for folder in acme new; do check_lifetimes $folder 2750; done

go_to_day 2555
sh acme/renew.sh 2> said
grep -e '--change-ca trust' said
claviger cert create-ca --out second --algorithm p256
claviger cert renew ada.crt --ca second --old-ca acme/callers
[ "$(days_left ada.crt)" = 3650 ]

# The steps of a change keep their order, can be repeated, and work after the CAs have expired.
go_to_day 3700
fails_with '--change-ca trust' sh acme/renew.sh
fails_with '--change-ca trust' sh acme/renew.sh --change-ca switch
sh acme/renew.sh --change-ca trust
cp acme/callers-next/ca.crt next.crt
fails_with '--change-ca switch' sh acme/renew.sh --change-ca retire
mv acme/custodian-ada moved
for step in trust switch; do sh acme/renew.sh --change-ca $step; done
fails_with 'custodian-ada.*may still need the old CA' sh acme/renew.sh --change-ca retire
mv moved acme/custodian-ada
for step in switch retire retire; do sh acme/renew.sh --change-ca $step; done
check_lifetimes acme 3650
cmp next.crt acme/service-app/ca.crt

cp ada.crt acme/custodian-ada/tls.crt
fails_with 'was not signed by the CA' sh acme/renew.sh
