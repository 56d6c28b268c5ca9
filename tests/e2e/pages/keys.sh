# The everyday tasks with keys, in the order of the page.
start_dev_node

run_page docs/keys.md

jq --exit-status '.keys | length == 2' jwks.json
openssl dgst -sha256 -verify releases.pem -signature invoice.sig invoice.txt
# Version 1 is retired, so these decrypt only if the page has re-encrypted them.
. dev/env-app
claviger decrypt --key invoices --context customer=17 invoice.clav | cmp - invoice.txt
[ "$(claviger decrypt --key invoices --context table=customers --base64 datakey.txt | wc -c)" = 32 ]

# The imported key signs as its original file does, and the exported file holds the cluster's key.
claviger sign --key legacy invoice.txt -o legacy.sig
openssl pkeyutl -verify -inkey old.pem -rawin -in invoice.txt -sigfile legacy.sig
run_page docs/keys-reference.md 'Exporting keys'
openssl pkey -inform der -in escrow.der -pubout | cmp - <(claviger key public escrow)
