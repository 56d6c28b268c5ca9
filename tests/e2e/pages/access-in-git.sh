# The whole page on a development node, each section with the certificate that it names.
start_dev_node
export GIT_CONFIG_GLOBAL=/dev/null GIT_{AUTHOR,COMMITTER}_NAME=test GIT_{AUTHOR,COMMITTER}_EMAIL=test@example.org
service=spiffe://example.org/claviger/service

claviger cert create-ca --out pki/callers
cat pki/callers/ca.crt >> dev/tls/callers-ca.pem
for name in shop-ci checker cart reports; do claviger cert issue --ca pki/callers --out "pki/$name" --uri "$service/$name"; done
cp dev/tls/me.pem pki/root.crt
cp dev/tls/me.key pki/root.key
as() { export CLAVIGER_CERT=pki/$1.crt CLAVIGER_KEY_FILE=pki/$1.key; }
until (as cart && claviger whoami && claviger key policy); do sleep 0.2; done

claviger role grant $service/checker auditor
claviger key create issuer --algorithm ec_sign_p256_sha256
claviger key public issuer --format jwks > jwks.json
claviger issuer set prod --audience claviger --keys jwks.json

run_page docs/access-in-git.md Start
claviger access diff access

awk '/^```/ { code = ($1 == "```toml"); next } code' "$TOP/docs/access-in-git.md" > access/shop.toml
git add access && git commit --message 'Add the shop'
claviger access apply access
claviger report --output json | jq --exit-status '[.lines[] | select(.id | test("^(key_rotation|key_policy_violations|other_tenants)$")) | .status] | all(. != "missing")'
echo order | (as cart && claviger encrypt --tenant shop --key orders -o order.clav)
(as reports && claviger decrypt --tenant shop --key orders order.clav) | grep -x order

run_page docs/access-in-git.md 'From a pull request to a revoked right'
as checker
run_page docs/access-in-git.md 'Check the pull request' > diff.txt
sed -n '/^    tenant shop/,/^$/ s/^    //p' "$TOP/docs/access-in-git.md" | cmp - diff.txt

as shop-ci
run_page docs/access-in-git.md 'Apply after the merge'
if (as reports && claviger decrypt --tenant shop --key orders order.clav --output json 2> error); then exit 1; fi
tail -n 1 error | jq --exit-status '.error.reason == "denied"'
(as cart && claviger decrypt --tenant shop --key orders order.clav) | grep -x order
(as checker && claviger access diff access)
