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

# The steps of the GitHub job and of the GitLab job, with the variables that each of them sets. A file stands in for GitHub's token service.
run_job() {
  mkdir "$1"
  cp release.txt "$1"
  python3 - "$2" > "$1/steps.sh" <<'END'
import re, shlex, sys, yaml
page = yaml.safe_load(re.findall(r"```yaml\n(.*?)```", open("tokens-ci.md").read(), re.S)[int(sys.argv[1])])
job = page.get("jobs", page)["release"]
for name, value in (job.get("env") or job["variables"]).items():
    print(f"export {name}={shlex.quote(value)}")
print(*job.get("script") or [step["run"] for step in job["steps"]], sep="\n")
END
  sed -i "s/claviger.example.org:7004/127.0.0.2:$port/; s#/etc/claviger/ca.crt#$CLAVIGER_CA#" "$1/steps.sh"
  (cd "$1" && env -u CLAVIGER_CERT -u CLAVIGER_KEY_FILE bash -euo pipefail steps.sh)
  openssl dgst -sha256 -verify releases.pem -signature "$1/release.sig" release.txt
}

jq --raw-input '{value: .}' job.jwt > answer.json
ACTIONS_ID_TOKEN_REQUEST_TOKEN=unused ACTIONS_ID_TOKEN_REQUEST_URL="file://$PWD/answer.json?api-version=2.0" run_job github 0
JOB_JWT=$(cat job.jwt) run_job gitlab 1
