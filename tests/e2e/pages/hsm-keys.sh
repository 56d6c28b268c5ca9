# HSM keys on the three nodes of the tour, which share one SoftHSM token.
net=127.$((RANDOM % 200 + 20)).$((RANDOM % 250)).1
export SOFTHSM2_CONF=$PWD/softhsm2.conf
mkdir tokens
echo "directories.tokendir = $PWD/tokens" > "$SOFTHSM2_CONF"
softhsm2-util --init-token --free --label claviger --so-pin 31415926 --pin 271828
openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384 -out root-ca.key
openssl pkey -in root-ca.key -pubout -out root-ca.pem
softhsm2-util --import root-ca.key --token claviger --label ceremony --id 0a1b2c --pin 271828

repository=$TOP
set_up_hsm() (
  cd "node$1" || exit
  awk '/^```/ { code = ($0 == "```toml"); next } code' "$repository/docs/hsm-keys.md" >> clavigerd.toml
  sed -i "s|/usr/lib/softhsm/libsofthsm2.so|$("$repository/tools/testing/softhsm-module")|" clavigerd.toml
  (umask 077 && echo 271828 > hsm.pin)
  if [ "$1" = 1 ]; then TOP=$repository run_page docs/hsm-keys.md 'Set up the token'; fi
)
# shellcheck disable=SC2016
sed -e "s/127.0.0.1/$net/g" -e 's/^  clavigerd check .*/set_up_hsm $n/' "$TOP/docs/tour.md" > tour.md
for heading in 'Start the nodes' "Create the custodians' files and the callers' certificates" 'Initialize the cluster' \
  'Open the cluster' 'Check the other shares' 'Let a program use a key'; do
  TOP=$PWD run_page tour.md "$heading"
done

as root
# A new cluster raises its feature level soon after it opens.
for _ in {1..300}; do claviger operator status --output json | jq --exit-status '.cluster.feature_level >= 9' && break; sleep 0.2; done
run_page docs/hsm-keys.md 'Create a key'
as app
run_page docs/hsm-keys.md Sign
openssl dgst -sha384 -verify firmware.pem -signature image.sig image.bin
as root
run_page docs/hsm-keys.md 'Create an AES key'
as app
run_page docs/hsm-keys.md Encrypt
cmp card.txt card.again
as root
for heading in 'Rotate an AES key' Rotate 'Attach an existing key' Destroy; do run_page docs/hsm-keys.md "$heading"; done
claviger key get firmware --output json | jq .key > firmware.json
jq --exit-status '.protection_level == "hsm" and .primary_version == 2 and (.hsm_objects | length) == 2' firmware.json
as app
run_page docs/hsm-keys.md 'Missing objects' > signatures.txt
[ "$(sort --unique signatures.txt | wc --lines)" = 3 ]
echo test | claviger verify --key firmware --version 2 --signature <(tail -n 1 signatures.txt)

# Both readers of snapshots must cope with the references, and still decrypt with the AES key beside them.
as root
claviger operator snapshot save --out snapshot
read_snapshot() {
  python3 -B "$TOP/docs/vectors/read.py" snapshot --share shares/ada.share people/ada.custodian \
    --share shares/ben.share people/ben.custodian "$@"
}
read_snapshot > keys.txt
grep -F "version 2 generated in an HSM: ID $(jq --raw-output '.hsm_objects[1].id' firmware.json) " keys.txt
grep -F "version 1 attached in an HSM: ID 0a1b2c public key $(grep -v ^- root-ca.pem | tr -d '\n')" keys.txt
grep 'version 2 generated in an HSM: ID .* check value' keys.txt
read_snapshot --decrypt invoice.clav | cmp - invoice.txt
shares=(--share shares/ada.share --private-file people/ada.custodian --share shares/ben.share --private-file people/ben.custodian)
claviger snapshot decrypt snapshot "${shares[@]}" invoice.clav | cmp - invoice.txt
