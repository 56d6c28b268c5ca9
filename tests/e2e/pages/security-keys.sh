# Registration, with a stand-in for `ssh-keygen`. security_keys.rs runs the other commands with custodians and a simulated device.
start_dev_node
ssh-keygen() { cp "$TOP/node/core/src/security_key/samples/ed25519.pub" "${*: -1}.pub"; }

run_page docs/security-keys.md

claviger security-key list --output json | jq --exit-status '.keys | length == 1'
