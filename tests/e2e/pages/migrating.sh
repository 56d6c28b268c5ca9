# The loop, with a stand-in for `aws` and three ciphertexts, of which one is broken. tests/protocols runs docs/migrating.md.
start_dev_node
claviger key create orders
. dev/env-app
aws() { grep --invert-match broken "${4#fileb://}"; }
mkdir old
for n in 1 2; do echo "order $n" | base64 > old/$n; done
echo broken > old/3
# A reader's shell has no `pipefail`, so the page must set it.
set +o pipefail

run_page docs/migrating-cloud.md "Re-encrypt" 2> errors.txt

grep --quiet "^not moved: old/3" errors.txt
for n in 1 2; do claviger decrypt --key orders new/$n | cmp - <(echo "order $n"); done
[ ! -e new/3 ]

# A second run moves only what is missing.
cp new/1 first
echo "order 3" | base64 > old/3
run_page docs/migrating-cloud.md "Re-encrypt"
cmp first new/1
claviger decrypt --key orders new/3 | cmp - <(echo "order 3")
