# Another system has three ciphertexts, of which one is broken.
start_dev_node
claviger key create orders
. dev/env-app
vault() { [ "$4" != ciphertext=vault:v1:broken ] && echo "${4#ciphertext=vault:v1:}"; }
mkdir old
for n in 1 2; do echo "vault:v1:$(echo "order $n" | base64)" > old/$n; done
echo vault:v1:broken > old/3
# A reader's shell has no `pipefail`, so the page must set it.
set +o pipefail

run_page docs/migrating.md 2> errors.txt

grep --quiet "^not moved: old/3" errors.txt
for n in 1 2; do claviger decrypt --key orders new/$n.clav | cmp - <(echo "order $n"); done
[ ! -e new/3.clav ]
