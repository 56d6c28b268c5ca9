# The scheduled rotation and the destruction of docs/keys-reference.md, with periods of a few seconds.
start_dev_node --short-periods
app() ( . dev/env-app && claviger "$@" )
echo "version 1.0" > notes.txt

claviger key create invoices
app encrypt --key invoices notes.txt -o notes.clav
claviger key update invoices --rotate-every 3s
until claviger key get invoices --output json | jq --exit-status '.key.primary_version > 1'; do sleep 1; done
claviger key update invoices --rotate-every never
app decrypt --key invoices notes.clav | cmp - notes.txt

claviger key destroy invoices --version 1 --yes
if app decrypt --key invoices notes.clav 2> refused.txt; then exit 1; fi
grep --quiet "scheduled for destruction" refused.txt
claviger key restore invoices --version 1 --enable
app decrypt --key invoices notes.clav | cmp - notes.txt

claviger key create scratch --destroy-after 2s
claviger key destroy scratch --all --yes
until claviger key get scratch | grep destroyed; do sleep 1; done
