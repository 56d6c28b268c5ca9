#!/usr/bin/env bash
# Stores annotations with the text of an AWS key policy, from feature level 9: see README.md beside this file.
# Usage: tests/compat/make-aws-policy.sh PROGRAMS ARCHIVE
set -euo pipefail

PATH=$(realpath "$1"):$PATH
out=$(realpath -m "$2") here=$(mktemp -d)
cd "$here"
clavigerd dev --data node --listen 127.0.0.1:7478 --token-aws 127.0.0.1:7479 > /dev/null 2>&1 &
node=$!
trap 'kill $node 2> /dev/null || true; rm -rf "$here"' EXIT
admin() ( . node/env && claviger "$@" )

until admin key create orders --description Orders --tag Team=Shop; do kill -0 $node; sleep 0.2; done
admin key alias create shop/orders orders

terraform=spiffe://dev.claviger/claviger/service/terraform
admin role grant $terraform orders=manage
access_key=$(admin credential create $terraform --tenant default --output json)

jq '{Statement: [{Sid: "Default", Effect: "Allow", Principal: {AWS: .aws_account}, Action: "kms:*", Resource: "*"}]}' \
  <<< "$access_key" > policy.json
curl --silent --show-error --fail-with-body --noproxy '*' --cacert node/tls/callers-ca.pem \
  --aws-sigv4 aws:amz:eu-west-1:kms --user "$(jq -r '.id + ":" + .secret' <<< "$access_key")" \
  --header 'X-Amz-Target: TrentService.PutKeyPolicy' --header 'Content-Type: application/x-amz-json-1.1' \
  --data "$(jq --raw-input --slurp '{KeyId: "orders", Policy: .}' policy.json)" https://127.0.0.1:7479/

kill $node && wait $node
tar -czf "$out" node policy.json
