# The page's commands, with no other settings than its configuration file.
start_dev_node
claviger key create invoices
. dev/env-app
mkdir -p .config/claviger keys
cp "$CLAVIGER_CA" .config/claviger/ca.crt
cp "$CLAVIGER_CERT" .config/claviger/me.crt
install -m 600 "$CLAVIGER_KEY_FILE" keys/me.key
awk '/^```/ { code = ($0 == "```toml"); next } code' "$TOP/docs/command-line.md" |
  sed "s/^addr = .*/addr = \"$CLAVIGER_ADDR\"/" > .config/claviger/config.toml
unset CLAVIGER_ADDR CLAVIGER_CA CLAVIGER_CERT CLAVIGER_KEY_FILE XDG_CONFIG_HOME
echo "in confidence" > letter.txt
claviger encrypt --key invoices letter.txt -o letter.clav

run_page docs/command-line.md > shown.txt

grep --quiet claviger/service/app shown.txt
grep --quiet --line-regexp "in confidence" shown.txt
grep --quiet --line-regexp not_found shown.txt
