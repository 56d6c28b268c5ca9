# The path without a CI service. tests/products runs the other one, and the Vault client.
# One free port is enough: the other listeners use it on further loopback addresses.
port=${PAGE_ADDRESS##*:}
sed -e "s/127.0.0.1:7004/127.0.0.2:$port/; s/127.0.0.1:8443/127.0.0.3:$port/" \
  -e "s/^clavigerd dev /&--listen $PAGE_ADDRESS /" "$TOP/docs/tokens-ci.md" > tokens-ci.md

for heading in "Start a node that accepts tokens" "Create a signing key" "Without a CI service" "Trust the issuer" \
  "Accept one repository" "Sign in the job" "Verify the signature" "Separate staging from production"; do
  TOP=$PWD run_page tokens-ci.md "$heading"
done

claviger audit search --operation sign --by caller > shown
grep service/release shown
